//! What the end of an attempt or of a payment means for its part.

use mesh30k_ledger::types::Hash;
use mesh30k_types::failure::{Failure, FailureCode};

use super::{AttemptError, AttemptId, Cause, Driver, Effects, Obtained};
use crate::dispatch::Verdict;
use crate::record::Event;
use crate::retries::Penalty;
use crate::run::CallError;
use crate::schedule::CandidateId;
use crate::status::{PartResult, Stage};

impl<E: Effects> Driver<'_, E> {
    /// Handles the outcome of an attempt.
    pub fn on_attempt_ended(
        &mut self,
        id: AttemptId,
        outcome: Result<Obtained<E::FreeRun, E::UnpaidRun>, AttemptError>,
    ) {
        let (part, on) = id;
        let Some(mut attempt) = self.attempts.remove(&id) else {
            return;
        };
        let total_ms = self
            .dispatcher
            .on_attempt_ended(part, on, self.effects.now());
        if !self.is_open(part) {
            return self.effects.count_lost(id);
        }
        if !self.is_working() {
            return match outcome {
                Ok(Obtained::Free(result, run)) => self.finish(part, *result, run),
                Err(AttemptError::Detached) if !self.is_group() => {
                    self.effects.count_lost(id);
                    // The part must stay open, so that a retry can collect the silent host's
                    // result.
                    self.discard_doubted(part);
                    self.effects.log(Event::Detached { part, on });
                }
                Ok(Obtained::Payable(..)) | Err(_) => self.effects.count_lost(id),
            };
        }

        // A paid run that is ordered again after a silence keeps its id, so that its work is not
        // lost.
        let is_interrupted = matches!(
            outcome,
            Err(AttemptError::Call(CallError::Unreachable(_)) | AttemptError::Funding(_))
        );
        let keeps_id = is_interrupted && !attempt.is_free && !self.is_group();
        let handled = match outcome {
            Ok(obtained) => {
                if let Some(placed) = attempt.unlogged.take() {
                    self.effects.log(placed);
                }
                self.on_obtained(id, obtained, attempt.fingerprint, total_ms);
                Ok(())
            }
            Err(error) => {
                self.effects.count_lost(id);
                // The run of a group may have started before the restart.
                let has_run =
                    self.effects.observe(id).has_started || attempt.is_resumed && self.is_group();
                self.on_failed(id, error, total_ms, has_run)
            }
        };
        if !keeps_id && attempt.unlogged.is_none() && self.is_open(part) {
            self.effects.log(Event::Abandoned { part, on });
        }
        if let Err(failure) = handled {
            self.end(Cause::Failed(failure));
        }
    }

    /// Handles the end of a part's payment. The candidate is unknown after a restart. An error
    /// fails the task.
    pub fn on_payment_ended(
        &mut self,
        part: u32,
        on: Option<CandidateId>,
        outcome: Result<(), Failure>,
    ) {
        self.dispatcher.on_payment_ended(part);
        let handled = match (outcome, on) {
            (Ok(()), Some(on)) if self.is_working() && self.is_open(part) => {
                let failure = Failure::failed("delivered a result that could not be used");
                self.on_failed((part, on), failure.into(), 0, true)
            }
            (outcome, _) => outcome,
        };
        if let Err(failure) = handled {
            self.end(Cause::Failed(failure));
        }
    }

    fn on_obtained(
        &mut self,
        id: AttemptId,
        obtained: Obtained<E::FreeRun, E::UnpaidRun>,
        fingerprint: Option<Hash>,
        total_ms: u64,
    ) {
        let (part, on) = id;
        // Only a command that cannot be started ends before a gang's start time, so a success or a
        // bill is false.
        if self.is_gathering() && obtained.exit().is_none_or(|exit| exit.code() == 0) {
            return self.fail(
                part,
                Failure::failed("the host delivered a result before it had a start time"),
            );
        }
        let (fuel, wall_us) = obtained.fuel_and_wall_us();
        self.fuel_seen = self.fuel_seen.max(fuel);
        let times_ms = (wall_us / 1_000, total_ms);
        let now = self.effects.now();
        let verdict = self.dispatcher.on_result(
            id,
            obtained.exit(),
            times_ms,
            &mut self.effects.recent_failures(),
            now,
        );
        if let Some(fingerprint) = fingerprint
            && verdict == Verdict::Final
            && self.logged_fingerprints.insert((on.host, fingerprint))
        {
            self.effects.log(Event::Fingerprint {
                member: self.effects.name_of(on.host),
                fingerprint,
            });
        }
        match (obtained, verdict) {
            (Obtained::Free(result, run), Verdict::Final) => self.finish(part, *result, run),
            (Obtained::Free(result, _), Verdict::Doubted) if self.doubted.contains_key(&part) => {
                self.count_discarded(&result);
            }
            (Obtained::Free(result, run), Verdict::Doubted) => {
                self.effects.log(Event::Doubted {
                    part,
                    result: (*result).clone(),
                });
                self.doubted.insert(part, (result, run));
            }
            (Obtained::Payable(execution, run), _) => {
                self.drop_other_runs(part);
                self.dispatcher.on_paying(part);
                self.effects.pay(part, Some((on, execution, run)));
            }
        }
    }

    /// Handles an attempt without a result. The error is the reason why the whole task fails.
    fn on_failed(
        &mut self,
        id: AttemptId,
        error: AttemptError,
        total_ms: u64,
        has_run: bool,
    ) -> Result<(), Failure> {
        if self.is_group() {
            self.on_group_failure(id, error, has_run);
            return Ok(());
        }
        let (part, on) = id;
        let now = self.effects.now();
        let has_not_started = error.has_not_started();
        let is_own = on.host == self.submission.requester;
        let (penalty, failure) = match error {
            AttemptError::Withdrawn | AttemptError::Aborted | AttemptError::Detached => {
                return Ok(());
            }
            AttemptError::Fatal(failure) => return Err(failure),
            AttemptError::Funding(failure) => (Penalty::of_funding(failure.code), failure),
            AttemptError::Lie => (
                Penalty::Declined,
                Failure::failed(format!("node {} signed a false receipt", on.host)),
            ),
            AttemptError::Call(CallError::Refused(failure))
                if is_own
                    && matches!(failure.code, FailureCode::Invalid | FailureCode::Blocked) =>
            {
                (Penalty::BadInput, failure)
            }
            AttemptError::Call(error) => {
                let failure = error.into_failure(on.host);
                (self.dispatcher.penalty(on, failure.code, now), failure)
            }
        };
        let is_repeated =
            penalty == Penalty::Transient && self.dispatcher.retries().last() == Some(&failure);
        match self.submission.spec.options.at_most_once {
            true if has_not_started => self.effects.mark_refused(part, &failure),
            true => return Err(failure),
            false if is_repeated && !has_run || penalty == Penalty::BadInput => {}
            false => self.effects.note(part, Stage::Retried, failure.to_string()),
        }
        if let Err(failure) = self
            .dispatcher
            .on_failure(id, (penalty, failure), total_ms, now)
        {
            self.fail(part, failure);
        }
        Ok(())
    }

    pub(super) fn finish(&mut self, part: u32, result: PartResult, run: E::FreeRun) {
        self.drop_other_runs(part);
        self.effects.finish(part, result, run);
    }

    /// Ends a part without a result, unless it has a doubted one.
    pub(super) fn fail(&mut self, part: u32, failure: Failure) {
        if let Some((result, run)) = self.doubted.remove(&part) {
            return self.finish(part, *result, run);
        }
        self.drop_other_runs(part);
        self.effects.log(Event::PartFailed { part, failure });
    }

    fn discard_doubted(&mut self, part: u32) {
        if let Some((result, _)) = self.doubted.remove(&part) {
            self.count_discarded(&result);
        }
    }

    /// Counts the emissions of a result that no part gets.
    fn count_discarded(&mut self, result: &PartResult) {
        if let Some(run) = result.run {
            self.effects.log(Event::ExtraRun {
                footprint: run.footprint,
            });
        }
    }

    /// A verification continues, so that a hedge does not hide a lie.
    fn drop_other_runs(&mut self, part: u32) {
        self.discard_doubted(part);
        for on in self.candidates_of(part) {
            if !self.is_verifying((part, on)) {
                self.abort((part, on));
            }
        }
    }
}
