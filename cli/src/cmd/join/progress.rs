//! Which steps are news, and when one has taken long enough to ask why.

use std::collections::BTreeSet;

use mesh30k_ledger::types::TimeMs;

use crate::diagnosis::{Finding, State};

/// A step that takes longer is looked into.
const PATIENCE_MS: u64 = 5_000;
/// Between two diagnoses of one step; each calls on all bootstrap nodes.
const DIAGNOSIS_PAUSE_MS: u64 = 30_000;

/// How far a node has come, and what was said of it.
pub(super) struct Progress {
    /// Steps that were told as done.
    told: usize,
    diagnosis_at: TimeMs,
    /// What was told as being in the way of the present step.
    blamed: BTreeSet<String>,
}

/// What to do about a look at the steps.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn<'a> {
    /// Say that these are done; mostly none.
    Tell(&'a [Finding]),
    Diagnose,
}

impl Progress {
    pub(super) fn begin(now: TimeMs) -> Self {
        Self { told: 0, diagnosis_at: now.plus_ms(PATIENCE_MS), blamed: BTreeSet::new() }
    }

    /// Takes the steps as they stand; there are none while the node does not answer.
    pub(super) fn observe<'a>(&mut self, now: TimeMs, steps: &'a [Finding]) -> Turn<'a> {
        let done = steps.iter().take_while(|step| step.state == State::Ok).count();
        let news = steps.get(self.told..done).unwrap_or_default();
        if !news.is_empty() || (done > 0 && done == steps.len()) {
            *self = Self { told: done, ..Self::begin(now) };
        } else if now >= self.diagnosis_at {
            // What was lost, as by a laptop that slept, is told again when it is back.
            (self.told, self.diagnosis_at) = (done, now.plus_ms(DIAGNOSIS_PAUSE_MS));
            return Turn::Diagnose;
        }
        Turn::Tell(news)
    }

    /// Of a diagnosis what was not said yet: failures, and the first thing that is waited for.
    pub(super) fn obstacles(&mut self, mut findings: Vec<Finding>) -> Vec<Finding> {
        let awaited = findings.iter().find(|finding| finding.state == State::Wait).map(|finding| finding.check);
        findings.retain(|finding| finding.state == State::Fail || Some(finding.check) == awaited);
        // Other figures in the same sentence are no news.
        let key = |finding: &Finding| finding.reason.replace(char::is_numeric, "");
        let said = std::mem::replace(&mut self.blamed, findings.iter().map(key).collect());
        findings.retain(|finding| !said.contains(&key(finding)));
        findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(peers: State, ledger: State) -> [Finding; 2] {
        [peers.of("peers", ""), ledger.of("ledger", "")]
    }

    #[test]
    fn steps_are_told_once_and_again_only_after_they_were_missed() {
        let (alone, behind, well) =
            (steps(State::Wait, State::Ok), steps(State::Ok, State::Wait), steps(State::Ok, State::Ok));
        let mut progress = Progress::begin(TimeMs(0));
        let mut at = |seconds: u64, steps| progress.observe(TimeMs(seconds * 1_000), steps);
        assert_eq!(at(0, &[][..]), Turn::Tell(&[]));
        assert_eq!(at(1, &behind), Turn::Tell(&behind[..1]));
        assert_eq!([at(5, &behind), at(6, &behind)], [Turn::Tell(&[]), Turn::Diagnose]);
        assert_eq!([at(35, &behind), at(36, &behind)], [Turn::Tell(&[]), Turn::Diagnose]);
        assert_eq!(at(37, &well), Turn::Tell(&well[1..]));
        assert_eq!([at(38, &alone), at(90, &well)], [Turn::Tell(&[]), Turn::Tell(&[])], "a moment is not worth a word");
        assert_eq!([at(95, &alone), at(96, &well)], [Turn::Diagnose, Turn::Tell(&well)]);
    }

    #[test]
    fn an_obstacle_is_told_once_and_what_follows_from_it_never() {
        let mut found = vec![State::Fail.of("bootstrap", "down"), State::Fail.of("clock", "11 s off")];
        found.extend(steps(State::Wait, State::Wait));
        let mut progress = Progress::begin(TimeMs(0));
        assert_eq!(progress.obstacles(found.clone()), found[..3]);
        found[1] = State::Fail.of("clock", "12 s off");
        found.push(State::Fail.of("disk", "full"));
        assert_eq!(progress.obstacles(found.clone()), found[4..]);
    }
}
