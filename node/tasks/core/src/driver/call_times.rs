//! Times the task's calls for [`ObservedCalls`](crate::placement::calls::ObservedCalls), and lets
//! its first call be a probe.

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::failure::Retry;

use super::attempt::Attempt;
use super::{AttemptError, AttemptId, Driver, Effects, Outcome};
use crate::placement::calls::{CallEnd, CallKind};
use crate::run::CallError;

impl<E: Effects> Driver<'_, E> {
    /// Sends the first call to a copy that has had none for a while, if that is due.
    pub(super) fn probe_if_due(&mut self) {
        let Some(kind) = CallKind::of(self.submission, 0) else {
            return;
        };
        let now = self.effects.now();
        let uncertain = self
            .dispatcher
            .probe_candidates(&self.effects.record(), now);
        if let Some(on) = self
            .effects
            .observed_calls()
            .take_probe(kind, &uncertain, now)
        {
            self.dispatcher.on_probe(on);
        }
    }

    /// Starts to time a call, unless it was ordered before a restart.
    pub(super) fn time_call(&mut self, id: AttemptId) {
        let (part, on) = id;
        if let Some(kind) = CallKind::of(self.submission, part)
            && let Some(agent) = on.agent
            && let Some(attempt) = self.attempts.get_mut(&id)
            && attempt.spec.ordered_at.is_none()
        {
            let now = self.effects.now();
            attempt.call = Some(self.effects.observed_calls().on_started(kind, agent, now));
        }
    }

    /// Records how a timed call has ended.
    pub(super) fn note_call_end(&self, attempt: &Attempt<E>, outcome: &Outcome<E>, now: TimeMs) {
        let Some(call) = attempt.call else {
            return;
        };

        let end = match outcome {
            Ok(obtained) if obtained.result.exit.code() != 0 => CallEnd::Failed,
            Ok(obtained) => {
                // The time ends with the delivery, so that a prepayment does not count.
                let elapsed_ms = attempt.delivered_at.unwrap_or(now).since_ms(call.at);
                let run = obtained.result.run;
                let reported_ms = run.map_or(elapsed_ms, |run| run.wall_us / 1_000);
                // A free call may wait for long in its host's queue, but such a host is trusted.
                let work_ms = if attempt.spec.is_free {
                    elapsed_ms.min(reported_ms)
                } else {
                    let round_trip_ms = attempt.spec.target.candidate.latency_ms;
                    call.paid_work_ms(elapsed_ms.saturating_sub(round_trip_ms), reported_ms)
                };
                CallEnd::Answered { work_ms }
            }
            Err(error) => end_without_answer(error, attempt),
        };
        self.effects.observed_calls().on_ended(call, end, now);
    }
}

fn end_without_answer<E: Effects>(error: &AttemptError, attempt: &Attempt<E>) -> CallEnd {
    let was_queued = attempt.spec.is_free && !attempt.seen.has_started;
    match error {
        _ if error.has_not_started() => CallEnd::NotStarted,
        AttemptError::Lie | AttemptError::Call(CallError::Unreachable(_)) => CallEnd::Failed,
        AttemptError::Call(CallError::Refused(failure)) if failure.code.retry() != Retry::Later => {
            CallEnd::Failed
        }
        _ if was_queued => CallEnd::NotStarted,
        _ => CallEnd::Interrupted,
    }
}
