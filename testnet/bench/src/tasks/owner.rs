//! `bench owner`: how much a full load of other nodes' jobs slows the owner's program, which uses
//! every core.

use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::resources::OfferState;
use mesh30k_api::routes;
use mesh30k_api::tasks::Verify;
use mesh30k_client::ApiClient;
use mesh30k_sandbox::programs::TOOLBOX;

use super::report::TaskReport;
use super::testbed::Testbed;
use super::timed::Timed;

/// A real node's defaults, which a local testnet overrides.
pub(super) const SETTINGS: [(&str, &str); 3] = [
    ("resources.cores", "0"),
    ("resources.memory_mib", "0"),
    ("resources.back_off_when_busy", "true"),
];
/// The work of one part: 20 billion fuel, or about five seconds.
const WORK: [&str; 2] = ["spin", "20000"];
/// The time for the host to fill its slots, and for a cancelled task to leave them.
const SETTLE: Duration = Duration::from_secs(2);
/// How many seconds the host gets to offer all its cores again.
const RECOVERY_S: u32 = 60;

pub(super) fn run(bed: &Testbed, rounds: u32, millions: u32) -> Result<TaskReport> {
    let mut report = TaskReport::new("the owner's program takes at most 1.10 times as long");
    let host = ApiClient::new(
        &bed.layout
            .nodes
            .get(1)
            .context("the testnet has no host")?
            .api_url(),
    );
    let cores = u32::try_from(thread::available_parallelism()?.get())?;
    bed.warm_up(TOOLBOX, &["true"], b"")?;

    let mut alone = Vec::new();
    let mut loaded = Vec::new();
    for _ in 0..rounds {
        bed.stop.check()?;
        alone.push(owners_program(cores, millions)?);

        // The hardest case is an owner who starts while jobs run on every core.
        wait_until_available(&host)?;
        let spec = bed.toolbox(&WORK, cores * 100, &bed.hosts, Verify::Never)?;
        bed.requester.submit_task(&spec)?;
        thread::sleep(SETTLE);
        loaded.push(owners_program(cores, millions)?);

        let status = bed.requester.task(&spec.id)?;
        let reason = status.reason.unwrap_or_default();
        ensure!(
            !status.state.has_ended(),
            "the load ended early; the task is {} {reason}",
            status.state
        );
        bed.requester.cancel_task(&spec.id)?;
        thread::sleep(SETTLE);
    }

    let alone_s = median(alone);
    let loaded_s = median(loaded);
    report.add(
        "the owner's program beside an idle mesh, median",
        alone_s,
        "s",
    );
    report.compare(
        "the owner's program under full task load, median",
        loaded_s,
        "s",
        Some(alone_s),
    );
    Ok(report)
}

/// Counts on every core, in a session of its own as in another terminal. Returns the wall time in
/// seconds.
fn owners_program(cores: u32, millions: u32) -> Result<f64> {
    let count = format!("awk 'BEGIN {{ for (i = 0; i < {millions}000000; i++) sum += i }}' & ");
    let script = format!("{}wait", count.repeat(cores as usize));
    Ok(Timed::run(Command::new("setsid").args(["--wait", "sh", "-c", &script]))?.seconds)
}

fn wait_until_available(host: &ApiClient) -> Result<()> {
    // An idle node samples every ten seconds, so it may not have noticed the owner's last run yet.
    let mut available_s = 0;
    for _ in 0..RECOVERY_S {
        let is_available = host.call(routes::RESOURCES)?.offer.state == OfferState::Available;
        available_s = if is_available { available_s + 1 } else { 0 };
        if available_s > 10 {
            return Ok(());
        }
        thread::sleep(Duration::from_secs(1));
    }
    anyhow::bail!("the machine is still busy after {RECOVERY_S} s; stop other programs")
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}
