//! The output of `--all` and `--together`: the minimum and the measured spread.

use mesh30k_api::tasks::{PartStart, TaskState, TaskStatus};
use mesh30k_ledger::types::TimeMs;
use mesh30k_terminal::{count, millis};

use crate::units;

/// Returns whether the output of each part is labelled with the member or agent that runs it.
pub(super) fn is_labelled(task: &TaskStatus) -> bool {
    task.group.is_some_and(|group| group.all) && !is_compared(task)
}

/// Returns whether the task's result is the output of its majority.
pub(super) fn is_compared(task: &TaskStatus) -> bool {
    task.group.is_some_and(|group| group.comparison.is_some())
}

/// Compares a group's successes with its minimum.
pub(crate) fn minimum(task: &TaskStatus) -> Option<String> {
    let group = task.group?;
    let parts = count(task.parts as usize, "part");
    let achieved = match group.comparison {
        Some(comparison) => format!("{} of {parts} agreed", comparison.agreeing),
        None => format!("{} of {parts} succeeded", group.succeeded),
    };
    Some(format!("{achieved}; the minimum is {}", group.minimum))
}

/// States a gang's start time, and what its hosts have measured.
pub(crate) fn start(task: &TaskStatus) -> Option<String> {
    let group = task.group?;
    let at = TimeMs(u64::try_from(group.start_at_us?.0 / 1_000).ok()?);
    let at = units::utc_with_millis(at);
    let Some(spread) = group.spread_us.map(millis) else {
        return Some(format!("T is {at}; no host has reported a start"));
    };

    let bound = match group.clock_bound_us {
        Some(bound_us) => format!("at most {}", millis(bound_us.into())),
        None => "unknown".to_owned(),
    };
    Some(format!(
        "T was {at}; {} of {} reported a start, with a spread of {spread} on the hosts' clocks \
         (clock error: {bound})",
        group.started,
        count(task.parts as usize, "part")
    ))
}

/// Warns that a cancellation may have come too late, because hosts that know T start without their
/// requester.
pub(crate) fn late_cancellation(task: &TaskStatus) -> Option<String> {
    if task.state != TaskState::Cancelled {
        return None;
    }
    let group = task.group?;
    let others = if group.started < task.parts {
        "; parts without a report may have started"
    } else {
        ""
    };
    Some(format!("{}{others}", start(task)?))
}

/// States a part's start relative to T.
pub(crate) fn offset(start: PartStart) -> String {
    let sign = if start.error_us < 0 { '-' } else { '+' };
    format!("T{sign}{}", millis(start.error_us.unsigned_abs()))
}
