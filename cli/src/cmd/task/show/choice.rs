//! Says why a call went to one copy of an agent, and not to the others.

use mesh30k_api::tasks::{CallEstimate, Choice, LeftReason, WorkSource};
use mesh30k_ledger::types::SpanMs;
use mesh30k_terminal::grouped;

use crate::member_names::MemberNames;

/// Returns the timeline's stage and detail for the chosen copy, and then for each other one.
pub(super) fn rows(choice: &Choice, names: &MemberNames) -> Vec<(&'static str, String)> {
    let host = host_of(&choice.chosen, names);
    let mut rows = vec![("chose", format!("{host}: {}", expected(&choice.chosen)))];
    for copy in &choice.left {
        let host = host_of(&copy.estimate, names);
        let reason = reason(copy.reason);
        rows.push((
            "left",
            format!("{host}, {reason}: {}", expected(&copy.estimate)),
        ));
    }
    rows
}

fn host_of(estimate: &CallEstimate, names: &MemberNames) -> String {
    names.replace_in(&format!("node {}", estimate.host))
}

const fn reason(reason: LeftReason) -> &'static str {
    match reason {
        LeftReason::Probe => "to measure the chosen copy again",
        LeftReason::Failures => "which has failed",
        LeftReason::Slower => "which is slower",
        LeftReason::Busy => "which was busy",
        LeftReason::Price => "which costs more",
        LeftReason::Carbon => "whose power is less clean",
        LeftReason::OwnNode => "for this node's own copy",
        LeftReason::Tie => "which is about equal",
    }
}

fn expected(estimate: &CallEstimate) -> String {
    let work = time(estimate.work_ms);
    let work = match estimate.work_source {
        WorkSource::Measured => format!("work {work} (measured)"),
        WorkSource::Reported => format!("work {work} (reported)"),
        WorkSource::Assumed => "work unknown".to_owned(),
        WorkSource::Failing => "most recent calls failed".to_owned(),
    };
    format!(
        "network {}, queue {}, {work}",
        time(estimate.network_ms),
        time(estimate.queue_ms)
    )
}

fn time(ms: u64) -> String {
    if ms < 10_000 {
        format!("{} ms", grouped(ms))
    } else {
        SpanMs(ms).to_string()
    }
}
