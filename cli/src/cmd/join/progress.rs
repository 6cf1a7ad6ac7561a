//! Tracks which join steps have been printed, and decides when to run diagnostic checks.

use std::collections::BTreeSet;

use mesh30k_api::diagnosis::{Finding, Severity};
use mesh30k_ledger::types::TimeMs;

/// Time to wait for a step before running diagnostic checks.
const STEP_TIMEOUT_MS: u64 = 5_000;
/// Interval between diagnostic runs for the same step. Each run contacts all bootstrap nodes.
const DIAGNOSIS_PAUSE_MS: u64 = 30_000;

/// Progress reporting state for `join`.
pub(super) struct Progress {
    /// Number of completed steps printed so far.
    printed_steps: usize,
    diagnosis_at: TimeMs,
    /// Problems already printed for the current step.
    printed_problems: BTreeSet<String>,
}

/// The action to take after polling the steps.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ProgressAction<'a> {
    /// Print these newly completed steps. The slice is usually empty.
    Report(&'a [Finding]),
    Diagnose,
}

impl Progress {
    pub(super) fn begin(now: TimeMs) -> Self {
        Self {
            printed_steps: 0,
            diagnosis_at: now.plus_ms(STEP_TIMEOUT_MS),
            printed_problems: BTreeSet::new(),
        }
    }

    /// Processes the current state of the steps. `steps` is empty while the node is unreachable.
    pub(super) fn observe<'a>(&mut self, now: TimeMs, steps: &'a [Finding]) -> ProgressAction<'a> {
        let done = steps
            .iter()
            .take_while(|step| step.severity == Severity::Ok)
            .count();
        let new_steps = steps.get(self.printed_steps..done).unwrap_or_default();

        if !new_steps.is_empty() || (done > 0 && done == steps.len()) {
            *self = Self {
                printed_steps: done,
                ..Self::begin(now)
            };
        } else if now >= self.diagnosis_at {
            // A completed step can regress, for example while a laptop sleeps. Rewind the count so
            // that the step is printed again on completion.
            self.printed_steps = done;
            self.diagnosis_at = now.plus_ms(DIAGNOSIS_PAUSE_MS);
            return ProgressAction::Diagnose;
        }

        ProgressAction::Report(new_steps)
    }

    /// Returns the failed checks and the first pending check in `findings`. Omits those that were
    /// already printed.
    pub(super) fn obstacles(&mut self, mut findings: Vec<Finding>) -> Vec<Finding> {
        let awaited = findings
            .iter()
            .find(|finding| finding.severity == Severity::Wait)
            .map(|finding| finding.kind);
        findings
            .retain(|finding| finding.severity == Severity::Fail || Some(finding.kind) == awaited);

        // Ignore digits, so that a message is not repeated when only its numbers change.
        let key = |finding: &Finding| finding.cause.replace(char::is_numeric, "");
        let already_printed = std::mem::replace(
            &mut self.printed_problems,
            findings.iter().map(key).collect(),
        );
        findings.retain(|finding| !already_printed.contains(&key(finding)));
        findings
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_api::diagnosis::FindingKind as Kind;

    use super::*;

    fn steps(peers: Severity, ledger: Severity) -> [Finding; 2] {
        [peers.of(Kind::Peers, ""), ledger.of(Kind::Ledger, "")]
    }

    #[test]
    fn steps_print_once_unless_they_regress() {
        let alone = steps(Severity::Wait, Severity::Ok);
        let behind = steps(Severity::Ok, Severity::Wait);
        let well = steps(Severity::Ok, Severity::Ok);
        let mut progress = Progress::begin(TimeMs(0));
        let mut at = |seconds: u64, steps| progress.observe(TimeMs(seconds * 1_000), steps);
        assert_eq!(at(0, &[][..]), ProgressAction::Report(&[]));
        assert_eq!(at(1, &behind), ProgressAction::Report(&behind[..1]));
        assert_eq!(
            [at(5, &behind), at(6, &behind)],
            [ProgressAction::Report(&[]), ProgressAction::Diagnose]
        );
        assert_eq!(
            [at(35, &behind), at(36, &behind)],
            [ProgressAction::Report(&[]), ProgressAction::Diagnose]
        );
        assert_eq!(at(37, &well), ProgressAction::Report(&well[1..]));
        assert_eq!(
            [at(38, &alone), at(90, &well)],
            [ProgressAction::Report(&[]), ProgressAction::Report(&[])],
            "a moment is not worth a word"
        );
        assert_eq!(
            [at(95, &alone), at(96, &well)],
            [ProgressAction::Diagnose, ProgressAction::Report(&well)]
        );
    }

    #[test]
    fn obstacles_print_once_without_their_consequences() {
        let mut found = vec![
            Severity::Fail.of(Kind::Bootstrap, "down"),
            Severity::Fail.of(Kind::Clock, "11 s off"),
        ];
        found.extend(steps(Severity::Wait, Severity::Wait));
        let mut progress = Progress::begin(TimeMs(0));
        assert_eq!(progress.obstacles(found.clone()), found[..3]);
        found[1] = Severity::Fail.of(Kind::Clock, "12 s off");
        found.push(Severity::Fail.of(Kind::Disk, "full"));
        assert_eq!(progress.obstacles(found.clone()), found[4..]);
    }
}
