//! Silent hosts. A part gets a second run, but the first one continues, because the fault may be in
//! the network or in this node. When both hosts answer, the run that has run longer survives.

use mesh30k_ledger::types::TimeMs;

use super::actions::LOOKAHEAD;
use super::{Action, Assignment, Dispatcher, Role};
use crate::run::Phase;
use crate::schedule::recent_failures::RecentFailures;
use crate::spec::Program;

impl Dispatcher<'_> {
    /// Starts another run for a part whose hosts are all silent, but only for a free slot
    /// elsewhere.
    pub(super) fn replace_silent_run(
        &self,
        recent: &RecentFailures,
        now: TimeMs,
    ) -> Option<(u32, Action)> {
        let silent = self.attempts.iter().filter(|((part, _), attempt)| {
            attempt.phase == Phase::Silent
                && attempt.role != Role::Stopped
                && self
                    .attempts_of(*part)
                    .all(|(_, other)| other.phase == Phase::Silent && !other.is_frozen())
                && !self.moving.contains_key(part)
        });

        silent.take(LOOKAHEAD).find_map(|(&(part, _), _)| {
            if self.doubted.contains_key(&part) {
                if self.awaits_older_run(part, now) {
                    return None;
                }
                if !self.has_probation() || !self.may_get_review(part) {
                    return Some((part, Action::Accept));
                }
            }

            // A host that is full of other members' parts still gives this task its share.
            let is_unused = |on| self.scheduler.placed(on) == 0 && self.arriving(on) == 0;
            let is_wanted = |on| {
                !self.attempts.contains_key(&(part, on))
                    && (self.free_slots(on) > 0 || is_unused(on))
            };
            Some((
                part,
                Action::Replace(self.choose(part, 0, is_wanted, recent, now)?),
            ))
        })
    }

    /// Of two runs of a part whose hosts both answer, ends the one that has run for less time.
    pub(super) fn stop_younger_run(&self) -> Option<(u32, Action)> {
        // The attempts are sorted by part, so two rivals for one part are neighbours.
        let rivals = self
            .attempts
            .iter()
            .filter(|(_, attempt)| is_rival(attempt));
        let (first, second) = rivals
            .clone()
            .zip(rivals.skip(1))
            .find(|(((part, _), _), ((next, _), _))| part == next)?;

        let (&(part, on), _) = if seniority(first.1) < seniority(second.1) {
            first
        } else {
            second
        };
        Some((part, Action::Stop(on)))
    }

    /// Returns whether the failure of a second run must not end the part yet. The second host may
    /// lack a dependency, so the first run's host may stay silent for as long as that run had been
    /// running.
    pub(super) fn awaits_older_run(&self, part: u32, now: TimeMs) -> bool {
        // A WASI program fails in the same way on every host.
        !matches!(self.submission.spec.program, Program::Wasm(_))
            && self
                .attempts_of(part)
                .any(|(_, attempt)| attempt.role == Role::Sole && may_still_deliver(attempt, now))
    }

    /// Returns the number of a part's attempts whose hosts are not silent.
    pub(super) fn heard_count(&self, part: u32) -> usize {
        self.attempts_of(part)
            .filter(|(_, attempt)| attempt.phase != Phase::Silent)
            .count()
    }
}

/// Returns whether a run is an unwanted duplicate if its part has another run. A hedge is an
/// intended duplicate, so it is not a rival.
fn is_rival(attempt: &Assignment) -> bool {
    attempt.role == Role::Sole && matches!(attempt.phase, Phase::Queued | Phase::Running)
}

/// Orders runs by their progress. If neither has started, the one that was ordered first keeps its
/// place in the queue.
fn seniority(attempt: &Assignment) -> impl Ord {
    (
        attempt.phase == Phase::Running,
        attempt.running_ms,
        std::cmp::Reverse(attempt.started),
    )
}

/// Returns whether a run has started, and has not been silent for longer than it has run.
fn may_still_deliver(attempt: &Assignment, now: TimeMs) -> bool {
    match attempt.phase {
        Phase::Silent => now.since_ms(attempt.phase_since) < attempt.running_ms,
        Phase::Sent | Phase::Queued => false,
        Phase::Running
        | Phase::Ready
        | Phase::Unanswered
        | Phase::Collecting
        | Phase::Verifying => true,
    }
}
