//! `bench parts`: the overhead of placing, running and paying for a part that does nothing.

use anyhow::{Context as _, Result, ensure};
use mesh30k_sandbox::programs::TOOLBOX;
use mesh30k_testnet::ports::Ports;

use super::report::TaskReport;
use super::testbed::{Testbed, VERIFY_MODES};
use super::timed::{Timed, succeeds};
use crate::baseline_server::BaselineServer;
use crate::tools::now;

const ACTIVITIES: &str = include_str!("activities.py");
const ADVICE: &str =
    "Put `temporal` on PATH (conda-forge package temporalio-cli) and run `pip install temporalio`.";

pub(super) fn run(bed: &Testbed, parts: u32) -> Result<TaskReport> {
    let mut report =
        TaskReport::new("none, because this testnet makes blocks faster than a launched network");
    let temporal_s = temporal(bed, parts)?;
    report.add_baseline(
        &format!("{parts} activities on Temporal"),
        temporal_s,
        ADVICE,
    );
    bed.warm_up(TOOLBOX, &["true"], b"")?;
    for (verify, name) in VERIFY_MODES {
        let spec = bed.toolbox(&["true"], parts, &bed.hosts, verify)?;
        let started = now();
        bed.run_until_ended(&spec)?;
        let seconds = started.elapsed().as_secs_f64();

        // The next task must not compete with the last payments.
        let bill = bed
            .finish(&[spec])?
            .pop()
            .context("the task has no status")?
            .bill;
        report.compare(
            format!("{parts} paid parts, --verify {name}"),
            seconds,
            "s",
            temporal_s,
        );
        ensure!(
            bill.paid_parts == parts,
            "{} of {parts} parts were paid",
            bill.paid_parts
        );
        report.add("  parts verified", bill.verified_parts.into(), "");
    }
    Ok(report)
}

/// Returns the seconds that one workflow takes for `count` concurrent activities, or `None` if
/// Temporal is not installed. The dev server keeps its state in memory.
fn temporal(bed: &Testbed, count: u32) -> Result<Option<f64>> {
    if !succeeds("python3", &["-c", "import temporalio"]) {
        return Ok(None);
    }

    let port = Ports::default().free()?;
    let mut server = bed.command(
        "temporal",
        &format!("server start-dev --headless --ip 127.0.0.1 --port {port}"),
    );
    // The script waits until the server is ready.
    let Some(_server) = BaselineServer::start(&mut server, || true)? else {
        return Ok(None);
    };

    bed.write("activities.py", ACTIVITIES)?;
    let run = Timed::run(&mut bed.command(
        "python3",
        &format!("activities.py 127.0.0.1:{port} {count}"),
    ))?;
    let stdout = String::from_utf8(run.stdout)?;
    let seconds = stdout.lines().last().and_then(|line| line.parse().ok());
    seconds
        .with_context(|| format!("expected a number of seconds from activities.py, got `{stdout}`"))
        .map(Some)
}
