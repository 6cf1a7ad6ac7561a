//! Handles a host that was caught lying. Its unverified results are *suspect* from then on.
//!
//! A running task runs its suspect parts again. A task that has ended, or that must not repeat a
//! part, keeps them and names them in a warning.

use mesh30k_ledger::types::{NodeId, TimeMs};

use super::{FalseReceipt, PartState, Submission, TaskRecord};
use crate::spec::{Program, Verify};
use crate::status::{Stage, TimelineEntry};

/// Maximum number of parts or tasks that one list in a warning names.
const NAMED_MAX: usize = 10;

/// Returns whether a task may run a part again because of a lie in another task. It must have asked
/// for verification, and its parts must have no side effects.
pub(super) fn repeats_suspect_parts(submission: &Submission) -> bool {
    let options = &submission.spec.options;
    matches!(submission.spec.program, Program::Wasm(_))
        && submission.verify() != Verify::Never
        && !options.is_group()
        && !options.at_most_once
}

/// Returns the warning for the task that has caught `host`, or `None` if no other task keeps a
/// suspect result. `tasks` are the [descriptions](TaskRecord::describe_suspect_parts) of the tasks
/// that do.
pub fn warning_about_other_tasks(host: NodeId, tasks: &[String]) -> Option<String> {
    (!tasks.is_empty()).then(|| {
        format!(
            "node {host} gave unverified results to other tasks, so these may be wrong too: {}",
            abridged(tasks)
        )
    })
}

impl TaskRecord {
    /// Returns whether the task has an unverified result from `host`, or may still get one, and
    /// does not distrust the host yet.
    pub fn relies_on(&self, host: NodeId) -> bool {
        if self.distrusted.contains(&host) {
            return false;
        }
        let expects_result = self.parts.iter().any(|state| match state {
            PartState::Waiting { runs } => runs.iter().any(|run| run.on.host == host),
            PartState::Done(_) | PartState::Failed(_) => false,
        });
        expects_result || self.unverified.values().any(|from| *from == host)
    }

    /// Names the task and its unverified results from `host`, if it has any.
    pub fn describe_suspect_parts(&self, host: NodeId) -> Option<String> {
        let parts = self.name_unverified_parts(host)?;
        Some(format!("task {} ({parts})", self.id.short()))
    }

    pub(super) fn suspect_warnings(&self) -> impl Iterator<Item = String> {
        self.distrusted.iter().filter_map(|host| {
            let parts = self.name_unverified_parts(*host)?;
            Some(format!(
                "node {host} was caught lying, so its unverified results may be wrong: {parts}; to \
                 replace them, run the command again"
            ))
        })
    }

    pub(super) fn on_refuted(&mut self, at: TimeMs, lie: &FalseReceipt) {
        let host = lie.receipt.report.host;
        if self.liars.contains_key(&host) {
            return;
        }
        self.liars.insert(host, *lie);
        self.distrusted.insert(host);
        let detail = format!("node {host} signed a false receipt and is not paid");
        self.timeline.push(TimelineEntry {
            at,
            part: Some(lie.part),
            stage: Stage::Refuted,
            detail,
            choice: None,
        });
        self.discard_suspect_results(at);
    }

    pub(super) fn on_distrusted(&mut self, at: TimeMs, host: NodeId) {
        self.distrusted.insert(host);
        // Once all parts have ended, the driver may already have decided that the task is done.
        let is_complete = self.parts.iter().all(PartState::has_ended);
        if self.ended.is_none() && !is_complete {
            self.discard_suspect_results(at);
        }
    }

    pub(super) fn discard_suspect_results(&mut self, at: TimeMs) {
        let parts: Vec<u32> = self.unverified.keys().copied().collect();
        for part in parts {
            self.discard_if_suspect(at, part);
        }
    }

    /// Makes a part run again if its result is suspect, and the task may repeat it.
    pub(super) fn discard_if_suspect(&mut self, at: TimeMs, part: u32) {
        let Some(&host) = self.unverified.get(&part) else {
            return;
        };
        let may_repeat = self.repeats_suspect_parts || self.liars.contains_key(&host);
        if may_repeat && self.distrusted.contains(&host) {
            self.run_again(part);
            let detail = format!("node {host} lied about another part");
            self.note(at, Some(part), Stage::Retried, detail);
        }
    }

    fn name_unverified_parts(&self, host: NodeId) -> Option<String> {
        let parts: Vec<u32> = self
            .unverified
            .iter()
            .filter(|(_, from)| **from == host)
            .map(|(part, _)| *part)
            .collect();
        match parts.as_slice() {
            [] => None,
            [part] => Some(format!("part {part}")),
            _ => Some(format!("parts {}", abridged(&parts))),
        }
    }
}

/// Lists the first items, and counts the others.
fn abridged(items: &[impl ToString]) -> String {
    let named: Vec<String> = items
        .iter()
        .take(NAMED_MAX)
        .map(ToString::to_string)
        .collect();
    let named = named.join(", ");
    match items.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
