//! `bench load`: the share of emulated agents that act on time, while the mesh is idle and while
//! all nodes run task parts.

use anyhow::{Result, ensure};
use mesh30k_sandbox::programs::TOOLBOX;
use mesh30k_testnet::demo::DemoContext;

use super::report::TaskReport;
use super::testbed::{Testbed, VERIFY_MODES};
use crate::mesh::hold_cascade;

/// The work of one part: four billion fuel, or about a second.
const WORK: [&str; 2] = ["spin", "4000"];
/// Number of parts per cascade. It is far more than the nodes can finish during one.
const PARTS_PER_CASCADE: u32 = 100;

pub(super) fn run(bed: &Testbed, cascades: u32) -> Result<TaskReport> {
    let mut report =
        TaskReport::new("the share of emulated agents on time falls by at most one point");
    let stage = DemoContext::open(&bed.layout, &bed.console, &bed.stop)?;
    bed.warm_up(TOOLBOX, &["true"], b"")?;

    // The first cascade of a new mesh would make the idle baseline look worse.
    hold_cascade(&stage)?;
    let idle = on_time_percent(&stage, cascades)?;
    report.add("within ±10 ms of T, idle", idle, "%");

    for (verify, name) in VERIFY_MODES {
        // Without a list of hosts, the requester's own node also runs parts.
        let spec = bed.toolbox(&WORK, cascades * PARTS_PER_CASCADE, &[], verify)?;
        bed.requester.submit_task(&spec)?;
        let loaded = on_time_percent(&stage, cascades)?;
        let status = bed.requester.task(&spec.id)?;
        let reason = status.reason.unwrap_or_default();
        ensure!(
            !status.state.has_ended(),
            "the load ended early; the task is {} {reason}",
            status.state
        );
        bed.requester.cancel_task(&spec.id)?;

        report.compare(
            format!("within ±10 ms of T, under load, --verify {name}"),
            loaded,
            "%",
            Some(idle),
        );
        report.add("  change", loaded - idle, "points");
        report.add("  parts finished meanwhile", status.parts_done.into(), "");
    }
    Ok(report)
}

fn on_time_percent(stage: &DemoContext<'_>, cascades: u32) -> Result<f64> {
    let mut on_time = 0_u64;
    let mut enrolled = 0_u64;
    for _ in 0..cascades {
        stage.stop.check()?;
        let (cascade, _) = hold_cascade(stage)?;
        on_time += cascade.within_10ms;
        enrolled += cascade.enrolled;
    }
    Ok(100.0 * on_time as f64 / enrolled.max(1) as f64)
}
