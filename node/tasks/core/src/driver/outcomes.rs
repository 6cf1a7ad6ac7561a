//! What the end of an attempt means for its part.

use mesh30k_ledger::types::Hash;
use mesh30k_types::failure::{Failure, FailureCode};

use super::attempt::RunIntent;
use super::collect::Obtained;
use super::{AttemptError, AttemptId, Cause, Driver, Effects, Outcome};
use crate::dispatch::Verdict;
use crate::record::Event;
use crate::run::{CallError, RunCommand};
use crate::schedule::CandidateId;
use crate::schedule::retries::Penalty;
use crate::status::Stage;

impl<E: Effects> Driver<'_, E> {
    /// Removes the attempts that have ended, and gives their parts the outcomes.
    pub(super) fn handle_outcomes(&mut self) {
        while let Some((id, outcome)) = self.outcomes.pop_front() {
            self.on_outcome(id, outcome);
        }
    }

    /// Removes an attempt that has ended, and decides whether its part is done, retried or failed.
    fn on_outcome(&mut self, id: AttemptId, outcome: Outcome<E>) {
        let (part, on) = id;
        let Some(mut attempt) = self.attempts.remove(&id) else {
            return;
        };

        let now = self.effects.now();
        let total_ms = self.dispatcher.on_attempt_ended(part, on, now);
        self.note_call_end(&attempt, &outcome, now);
        let is_open = self.is_open(part);
        if outcome.is_err() || !is_open {
            self.effects.count_lost(on.host, attempt.energy(now));
        }

        // Nothing is retried once the part has ended, or the task is ending.
        if !is_open || !self.is_working() {
            return match outcome {
                Ok(obtained) if is_open => self.finish(part, obtained),
                Ok(obtained) => self
                    .effects
                    .command(on.host, obtained.run, RunCommand::Release),
                Err(AttemptError::Detached) if is_open && !self.is_group() => {
                    // The part must stay open, so that a retry can collect the silent host's
                    // result.
                    self.discard_doubted(part);
                    self.effects.log(Event::Detached { part, on });
                }
                Err(_) => {}
            };
        }

        if let (Err(AttemptError::Withdrawn), RunIntent::Withdraw(reason)) =
            (&outcome, attempt.intent)
        {
            let detail = format!("withdrawn from node {}, because {reason}", on.host);
            self.effects.note(part, Stage::Queued, detail);
        }

        // A paid run that is ordered again after a silence keeps its id, so that its work is not
        // lost.
        let is_interrupted = matches!(
            outcome,
            Err(AttemptError::Call(CallError::Unreachable(_)) | AttemptError::Funding(_))
        );
        let keeps_id = is_interrupted && !attempt.spec.is_free && !self.is_group();
        let handled = match outcome {
            Ok(obtained) => {
                if let Some(placed) = attempt.unlogged.take() {
                    self.effects.log(placed);
                }
                self.on_obtained(id, obtained, attempt.spec.target.fingerprint, total_ms);
                Ok(())
            }
            Err(error) => {
                // The run of a group may have started before the restart.
                let is_resumed = attempt.spec.ordered_at.is_some();
                let has_run = attempt.seen.has_started || is_resumed && self.is_group();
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

    /// Gives a part its result, unless the dispatcher wants a second run to confirm a failure.
    fn on_obtained(
        &mut self,
        id: AttemptId,
        obtained: Obtained<E::Output>,
        fingerprint: Option<Hash>,
        total_ms: u64,
    ) {
        let (part, on) = id;
        let (fuel, wall_us) = obtained
            .result
            .run
            .map_or((0, 0), |run| (run.fuel, run.wall_us));
        self.fuel_seen = self.fuel_seen.max(fuel);

        let times_ms = (wall_us / 1_000, total_ms);
        let now = self.effects.now();
        let verdict = self.dispatcher.on_result(
            id,
            &obtained.result.exit,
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

        // A paid result must go on its tab now, because its reservation has ended.
        if verdict == Verdict::Final || obtained.charge.is_some() {
            self.finish(part, obtained);
        } else if self.doubted.contains_key(&part) {
            self.discard(obtained);
        } else {
            let result = (*obtained.result).clone();
            self.effects.log(Event::Doubted { part, result });
            self.doubted.insert(part, obtained);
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

        // Decide what the failure costs the host.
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

        // Put the retry on the timeline, unless it only repeats the last refusal.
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

    /// Gives a part its result. The charge comes first, so that no crash leaves a result unpaid.
    pub(super) fn finish(&mut self, part: u32, obtained: Obtained<E::Output>) {
        let Obtained {
            host,
            run,
            result,
            output,
            charge,
        } = obtained;
        self.discard_doubted(part);
        self.abort_other_attempts(part, None);

        let is_free = charge.is_none();
        if let Some(charge) = charge {
            self.effects.log(Event::Charged(charge));
        }
        self.effects.finish(part, *result, &output, is_free);
        self.release_when_synced(host, run, output);
    }

    /// Ends a part without a result, unless it has a doubted one.
    pub(super) fn fail(&mut self, part: u32, failure: Failure) {
        if let Some(doubted) = self.doubted.remove(&part) {
            return self.finish(part, doubted);
        }
        self.abort_other_attempts(part, None);
        self.effects.log(Event::PartFailed { part, failure });
    }

    /// Aborts the attempts of a part, except for the one on `spared`. A verification continues, so
    /// that a faster hedge cannot hide a false receipt. Returns `false` if a verification
    /// continues.
    pub(super) fn abort_other_attempts(&mut self, part: u32, spared: Option<CandidateId>) -> bool {
        let mut are_all_aborted = true;
        for on in self.candidates_of(part) {
            if self.is_verifying((part, on)) {
                are_all_aborted = false;
            } else if Some(on) != spared {
                self.abort((part, on));
            }
        }
        are_all_aborted
    }

    fn discard_doubted(&mut self, part: u32) {
        if let Some(doubted) = self.doubted.remove(&part) {
            self.discard(doubted);
        }
    }

    /// Releases a result that no part gets, and counts its emissions.
    fn discard(&mut self, obtained: Obtained<E::Output>) {
        self.effects
            .command(obtained.host, obtained.run, RunCommand::Release);
        if let Some(run) = obtained.result.run {
            self.effects.log(Event::ExtraRun {
                footprint: run.footprint,
            });
        }
    }
}
