//! The driver's side of a group: it carries out the barrier's decisions, and ends parts instead of repeating them.

use std::collections::BTreeSet;

use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock::monotonic;
use mesh30k_tasks_core::group::{Decision, start_time};
use mesh30k_tasks_core::record::Event;
use mesh30k_tasks_core::retries::Penalty;
use mesh30k_tasks_core::run::{CallError, Phase};
use mesh30k_tasks_core::schedule::CandidateId;
use mesh30k_tasks_core::status::Stage;
use mesh30k_types::failure::Failure;

use super::Driver;
use crate::requester::attempt::Obtained;
use crate::requester::attempt_state::AttemptError;

impl Driver<'_> {
    /// Applies a group's timeout and a gang's barrier. Fails if the gang cannot start.
    pub(super) fn advance_group(&mut self) -> Result<(), Failure> {
        if !self.is_group() {
            return Ok(());
        }
        if let Err(timeout) = self.task.check_timeout() {
            let failure = if self.task.is_gathering() { timeout.context("not started") } else { timeout };
            self.fail_parts_except(&BTreeSet::new(), &failure);
            return Ok(());
        }
        if !self.task.is_gathering() {
            return Ok(());
        }
        let ready: BTreeSet<_> = self.ready_runs().map(|(part, _)| part).collect();
        let open = self.task.record().waiting().len();
        let random = getrandom::u64().map_err(|error| Failure::internal(format!("no random numbers: {error}")))?;
        let ordered = self.attempts.values().filter(|running| !running.abort.is_aborted()).count();
        let decision = self.barrier.poll(ready.len(), ordered.saturating_sub(ready.len()), open, random, monotonic());
        self.dispatcher.set_yielding(decision == Decision::Yield);
        match decision {
            Decision::Wait => {}
            Decision::Start => self.schedule(&ready),
            Decision::Yield => self.yield_resources(),
            Decision::Abort => {
                self.fail_parts_except(&BTreeSet::new(), &Failure::unavailable("not started: too few parts are left"));
                let parts = self.task.submission.spec.parts.len();
                let minimum = self.task.submission.spec.minimum();
                return Err(Failure::unavailable(format!(
                    "nothing was started: at most {open} of {parts} parts can start, but the minimum is {minimum}"
                )));
            }
        }
        Ok(())
    }

    /// Ends a part whose attempt has no result, unless it has certainly not started and its host may yet take it.
    pub(super) fn on_group_failure(&mut self, (part, on): (u32, CandidateId), error: AttemptError, has_run: bool) {
        let is_gathering = self.task.is_gathering();
        let failure = match error {
            AttemptError::Withdrawn => return,
            AttemptError::Lie => Failure::failed("the host signed a false receipt"),
            AttemptError::Fatal(failure) | AttemptError::Funding(failure) => failure,
            AttemptError::Call(error @ CallError::Unreachable(_)) if !is_gathering => {
                Failure::incomplete(format!("{error}; the part may have run"))
            }
            AttemptError::Call(error) => error.into(),
        };
        let may_repeat = self.dispatcher.may_order_again(&self.task.record(), failure.code, has_run);
        let outcome = if may_repeat {
            self.dispatcher.on_failure((part, on), (Penalty::Transient, failure), 0, monotonic())
        } else {
            Err(failure)
        };
        if let Err(failure) = outcome {
            self.fail(part, failure);
        }
    }

    /// Returns whether a gang's result has come before its start time was decided. Only a command that cannot be
    /// started ends that early, so a success or a bill is false.
    pub(super) fn is_premature(&self, obtained: &Obtained) -> bool {
        self.task.is_gathering() && obtained.exit().is_none_or(|exit| exit.code() == 0)
    }

    /// Returns the hosts that a gang waits for.
    pub(super) fn unready_hosts(&self) -> BTreeSet<NodeId> {
        let record = self.task.record();
        let ready: BTreeSet<_> = self.ready_runs().map(|(part, _)| part).collect();
        record.waiting().difference(&ready).filter_map(|part| self.task.host_of(&record, *part)).collect()
    }

    pub(super) const fn is_group(&self) -> bool {
        self.task.submission.spec.options.is_group()
    }

    fn ready_runs(&self) -> impl Iterator<Item = (u32, CandidateId)> {
        self.attempts
            .iter()
            .filter(|(_, it)| it.state.phase() == Phase::Ready && !it.abort.is_aborted())
            .map(|(run, _)| *run)
    }

    /// The stragglers end first, so that in the journal the start time applies to every part that is left.
    fn schedule(&mut self, ready: &BTreeSet<u32>) {
        self.fail_parts_except(ready, &Failure::timed_out("not started: it was not ready in time"));
        let candidates = self.targets.iter().flatten().map(|target| target.candidate);
        let round_trip_ms = candidates.map(|candidate| candidate.latency_ms).max().unwrap_or(0);
        let start_at = start_time(round_trip_ms, self.funding.context.services.mesh.now());
        self.task.log(Event::Scheduled { start_at });
    }

    /// The other runs keep their places in the hosts' queues.
    fn yield_resources(&self) {
        for ((part, _), running) in self.attempts.iter().filter(|(_, running)| running.state.phase() == Phase::Ready) {
            running.abort.abort();
            self.task.note(*part, Stage::Queued, "freed its resources, because too few parts are ready".to_owned());
        }
    }

    fn fail_parts_except(&mut self, kept: &BTreeSet<u32>, failure: &Failure) {
        let waiting = self.task.record().waiting().clone();
        for &part in waiting.difference(kept) {
            if self.is_open(part) {
                self.release_unfollowed_runs(part);
                self.fail(part, self.dispatcher.absence_of(part).unwrap_or_else(|| failure.clone()));
            }
        }
    }
}
