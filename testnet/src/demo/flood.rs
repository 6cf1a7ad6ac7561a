//! The demo's flood: disaster response takes the only core of a host from a luxury job.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mesh30k_api::jobs::JobState;
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_runtime::clock::monotonic_us;
use serde::Serialize;

use super::DemoContext;
use super::requester::Requester;

/// The arguments of a job that runs until it is cancelled, so that the demo behaves the same on
/// slow and fast machines.
const ENDLESS: &str = "--rerun --timeout 10m -- loop";
/// Timeout for each change of the host's jobs, in microseconds, and the polling interval.
const CHANGE_TIMEOUT_US: u64 = 120_000_000;
const PACE: Duration = Duration::from_millis(50);

/// What the host was seen to do. The step fails unless the luxury job paused and resumed.
#[derive(Clone, Debug, Serialize)]
pub struct Flood {
    pub host: NodeId,
    /// Time from the urgent job's submission until it ran, in milliseconds.
    pub urgent_wait_ms: u64,
}

/// Runs the step and prints its outcome. Returns `None` if the testnet has only one node.
pub fn run(stage: &DemoContext<'_>) -> Result<Option<Flood>> {
    let Some(client) = stage.clients.get(1) else {
        stage.console.text("Skipped, because it needs two nodes.");
        return Ok(None);
    };
    let host_api = client.as_owner()?;
    let host = client.status()?.node.context("node 2 is not registered")?;
    let requester = Requester::open(stage.layout)?;
    let submit = |options: &str| {
        let arguments = format!("builtin:toolbox --host {host} {options} {ENDLESS}");
        requester.submit(&arguments).map(|status| status.id)
    };

    let luxury = submit("--purpose luxury --key alice")?;
    let result = wait_for(stage, &host_api, &[(luxury, JobState::Running)]).and_then(|()| {
        signal_flood(stage, &requester)?;

        let submitted_us = monotonic_us();
        let urgent = submit("--purpose disaster-response --key bob")?;
        let displaced = [(luxury, JobState::Paused), (urgent, JobState::Running)];
        let started = wait_for(stage, &host_api, &displaced);
        let urgent_wait_ms = monotonic_us().saturating_sub(submitted_us) / 1_000;
        requester.client.cancel_task(&urgent)?;
        started?;

        wait_for(stage, &host_api, &[(luxury, JobState::Running)])?;
        Ok(urgent_wait_ms)
    });
    requester.client.cancel_task(&luxury)?;
    let urgent_wait_ms = result?;

    stage.console.text(&format!(
        "Alice's job with `--purpose luxury` had the only core of node {host}. The oracles declared \
         a flood in Bangladesh, and Bob sent a job with `--purpose disaster-response`. After \
         {urgent_wait_ms} ms, his job ran and hers was paused. Hers resumed when he cancelled his."
    ));
    Ok(Some(Flood {
        host,
        urgent_wait_ms,
    }))
}

/// Lets a majority of the oracles, who are the validators, signal the flood.
fn signal_flood(stage: &DemoContext<'_>, requester: &Requester<'_>) -> Result<()> {
    let majority = stage.layout.size.validators as usize / 2 + 1;
    for oracle in stage.layout.nodes.iter().take(majority) {
        let mut signal = requester.command()?;
        signal
            .args([
                "gov",
                "carbon",
                "signal",
                "BD",
                "flood",
                "--duration",
                "10m",
            ])
            .arg("--key")
            .arg(oracle.account_key_file());
        Requester::stdout_of(signal)?;
    }
    Ok(())
}

/// Waits until a host lists all these tasks in these states at once.
fn wait_for(stage: &DemoContext<'_>, host: &ApiClient, wanted: &[(Hash, JobState)]) -> Result<()> {
    let deadline_us = monotonic_us().saturating_add(CHANGE_TIMEOUT_US);
    loop {
        let jobs = host.call(routes::JOBS)?.jobs;
        let missing = wanted.iter().find(|(task, state)| {
            !jobs
                .iter()
                .any(|job| job.task == Some(*task) && job.state == *state)
        });
        let Some((task, state)) = missing else {
            return Ok(());
        };

        if monotonic_us() > deadline_us {
            let task = task.short();
            bail!("the host never listed task {task} as {state}; see `mesh30k task show {task}`");
        }
        stage.stop.pause(PACE)?;
    }
}
