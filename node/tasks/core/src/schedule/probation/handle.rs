//! Lets the single tasks of a class share one [`Probation`], as if they were the parts of one task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mesh30k_ledger::types::TimeMs;
use parking_lot::Mutex;

use super::{Credibility, Probation, STREAK, TRIAL_PARTS};
use crate::schedule::CandidateId;

/// Gives access to the probation of a task or of a class.
#[derive(Debug, Default)]
pub struct ProbationHandle {
    state: Arc<Mutex<State>>,
    /// The sequence number of a task that uses the probation of its class.
    task: Option<u64>,
}

#[derive(Debug, Default)]
struct State {
    probation: Probation,
    /// The number of the class's unfinished tasks.
    tasks: usize,
    /// The tasks that are still on the host that has granted their turn.
    granted: BTreeMap<CandidateId, BTreeSet<u64>>,
}

/// The backlog's side.
impl ProbationHandle {
    pub(crate) fn for_task(&self, sequence: u64) -> Self {
        Self {
            state: Arc::clone(&self.state),
            task: Some(sequence),
        }
    }

    /// Counts a task until [`Self::leave`].
    pub(crate) fn join(&self) {
        let mut state = self.state.lock();
        state.tasks = state.tasks.saturating_add(1);
    }

    /// Returns the number of tasks that remain.
    pub(crate) fn leave(&self, sequence: u64) -> usize {
        let mut state = self.state.lock();
        state.probation.on_bad_input(sequence);
        for tasks in state.granted.values_mut() {
            tasks.remove(&sequence);
        }
        state.tasks = state.tasks.saturating_sub(1);
        state.tasks
    }

    pub(crate) fn on_granted(&self, sequence: u64, on: CandidateId) {
        self.state
            .lock()
            .granted
            .entry(on)
            .or_default()
            .insert(sequence);
    }

    /// Returns the hosts that may start a waiting task. Those that have just failed come last.
    pub(crate) fn admitted(&self, sequence: u64, ranked: &[CandidateId]) -> Vec<CandidateId> {
        self.state.lock().admitted(sequence, ranked)
    }

    pub(crate) fn grant_parole(&self, now: TimeMs) {
        self.state.lock().probation.grant_parole(now);
    }
}

/// The dispatcher's side. Most methods are those of [`Probation`].
impl ProbationHandle {
    pub(crate) const fn is_shared(&self) -> bool {
        self.task.is_some()
    }

    /// Returns whether this is the only unfinished task of a class.
    pub(crate) fn is_lone(&self) -> bool {
        self.is_shared() && self.state.lock().tasks <= 1
    }

    /// Returns the number of a host's failures since its last success.
    pub(crate) fn failures(&self, on: CandidateId) -> u32 {
        self.state.lock().probation.evidence(on).failures
    }

    pub(crate) fn keeps_failing(&self, on: CandidateId) -> bool {
        self.failures(on) >= STREAK
    }

    pub(crate) fn on_attempt_ended(&self, on: CandidateId) {
        if let Some(sequence) = self.task {
            self.state
                .lock()
                .granted
                .entry(on)
                .or_default()
                .remove(&sequence);
        }
    }

    pub(crate) fn admits(&self, part: u32, on: CandidateId, placed: u32) -> bool {
        self.state
            .lock()
            .probation
            .admits(self.key(part), on, placed)
    }

    pub(crate) fn is_broken(&self, on: CandidateId) -> bool {
        self.state.lock().probation.is_broken(on)
    }

    pub(crate) fn is_trusted(&self, on: CandidateId) -> bool {
        self.state.lock().probation.is_trusted(on)
    }

    pub(crate) fn credibility(&self, on: CandidateId) -> Credibility {
        self.state.lock().probation.credibility(on)
    }

    pub(crate) fn can_review(&self, part: u32, on: CandidateId) -> bool {
        self.state.lock().probation.can_review(self.key(part), on)
    }

    pub(crate) fn on_running(&self, on: CandidateId, run_ms: u64) {
        self.state.lock().probation.on_running(on, run_ms);
    }

    pub(crate) fn on_failure(&self, part: u32, on: CandidateId, run_ms: u64) {
        self.state
            .lock()
            .probation
            .on_failure(self.key(part), on, run_ms);
    }

    pub(crate) fn on_success(&self, part: u32, on: CandidateId) {
        self.state.lock().probation.on_success(self.key(part), on);
    }

    pub(crate) fn on_bad_input(&self, part: u32) {
        self.state.lock().probation.on_bad_input(self.key(part));
    }

    fn key(&self, part: u32) -> u64 {
        self.task.unwrap_or_else(|| u64::from(part))
    }
}

impl State {
    fn admitted(&self, sequence: u64, ranked: &[CandidateId]) -> Vec<CandidateId> {
        let mut hosts: Vec<_> = ranked
            .iter()
            .copied()
            .filter(|on| !self.probation.is_broken(*on))
            .collect();
        let is_only_host = hosts.len() == 1;
        hosts.retain(|on| {
            is_only_host && self.probation.evidence(*on).paroles == 0 || self.admits(sequence, *on)
        });
        hosts.sort_by_key(|on| self.probation.evidence(*on).failures);
        hosts
    }

    fn admits(&self, sequence: u64, on: CandidateId) -> bool {
        let probation = &self.probation;
        let granted = self.granted.get(&on).map_or(0, BTreeSet::len);
        let placed = u32::try_from(granted).unwrap_or(u32::MAX);
        // Unlike `Probation::admits`, always limit the suspected failures. A host may break while
        // an earlier task still runs there and makes it seem healthy.
        probation.is_trusted(on)
            || probation.suspected(on) < TRIAL_PARTS as usize
                && probation.admits(sequence, on, placed)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::NodeId;

    use super::*;

    const BROKEN: CandidateId = CandidateId {
        host: NodeId(1),
        agent: None,
    };
    const HEALTHY: CandidateId = CandidateId {
        host: NodeId(2),
        agent: None,
    };

    #[test]
    fn broken_host_gets_one_task_per_trial_even_if_it_is_alone() {
        let class = ProbationHandle::default();
        for part in 0..TRIAL_PARTS {
            class.on_failure(part, BROKEN, 1);
            class.on_success(part, HEALTHY);
        }
        let mut trials = Vec::new();
        for minute in 0..240 {
            class.grant_parole(TimeMs(minute * 60_000));
            if class.admitted(minute, &[BROKEN]).is_empty() {
                continue;
            }
            trials.push(minute);
            class.on_granted(minute, BROKEN);
            assert!(class.admitted(minute + 1, &[BROKEN]).is_empty());
            class.for_task(minute).on_failure(0, BROKEN, 1);
            class.leave(minute);
        }
        assert_eq!(trials, [10, 31, 72, 153, 234]);

        class.on_success(0, BROKEN);
        class.on_granted(1, BROKEN);
        assert_eq!(
            class.admitted(2, &[BROKEN]),
            [BROKEN],
            "the host is repaired"
        );
    }
}
