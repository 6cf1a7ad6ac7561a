//! The probation of each class, which keeps a broken host from failing a whole queue.

use std::collections::{BTreeMap, VecDeque};

use mesh30k_ledger::types::TimeMs;

use super::Class;
use super::window::Head;
use crate::schedule::CandidateId;
use crate::schedule::probation::ProbationHandle;

/// A host may fail tasks faster than they are submitted, so a probation outlives its last task by
/// this time.
const IDLE_MS_MAX: u64 = 10_000;
/// Maximum number of probations without a task.
const IDLE_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Probations {
    active: BTreeMap<Class, ProbationHandle>,
    /// Probations without a task, newest first, each with the time at which it was first seen idle.
    idle: VecDeque<(Class, ProbationHandle, Option<TimeMs>)>,
}

impl Probations {
    pub(super) fn get(&self, class: Class) -> Option<&ProbationHandle> {
        self.active.get(&class)
    }

    /// Counts a waiting task or a driver until [`Self::leave`].
    pub(super) fn join(&mut self, class: Class, now: TimeMs) {
        if !class.has_probation {
            return;
        }
        self.expire(now);
        let position = self.idle.iter().position(|(of, ..)| *of == class);
        if let Some((_, probation, _)) = position.and_then(|position| self.idle.remove(position)) {
            self.active.insert(class, probation);
        }
        self.active.entry(class).or_default().join();
    }

    pub(super) fn leave(&mut self, class: Class, sequence: u64) {
        let remaining = self.get(class).map(|probation| probation.leave(sequence));
        if remaining == Some(0)
            && let Some(probation) = self.active.remove(&class)
        {
            self.idle.push_front((class, probation, None));
            self.idle.truncate(IDLE_MAX);
        }
    }

    pub(super) fn expire(&mut self, now: TimeMs) {
        self.idle
            .retain_mut(|(.., since)| now.since_ms(*since.get_or_insert(now)) < IDLE_MS_MAX);
    }

    /// Returns the hosts on which the oldest task of a class may start, best first.
    pub(super) fn admitted(
        &self,
        (sequence, class): Head,
        ranked: &[CandidateId],
    ) -> Vec<CandidateId> {
        self.get(class).map_or_else(
            || ranked.to_vec(),
            |probation| probation.admitted(sequence, ranked),
        )
    }
}
