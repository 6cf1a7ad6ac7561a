//! Judges the outcome of an attempt: what it means for its part and for its host.

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::failure::{Failure, FailureCode, Retry};
use mesh30k_types::output::Exit;

use super::{Dispatcher, Role, first_of};
use crate::schedule::CandidateId;
use crate::schedule::probation::Credibility;
use crate::schedule::recent_failures::RecentFailures;
use crate::schedule::retries::Penalty;
use crate::spec::Program;

/// What becomes of a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It is the part's result.
    Final,
    /// The host may be at fault. The driver holds back the part's first such result, and the part
    /// runs elsewhere.
    Doubted,
}

impl Dispatcher<'_> {
    /// Records that an attempt has ended, whatever its outcome. Returns its duration in
    /// milliseconds.
    pub fn on_attempt_ended(&mut self, part: u32, on: CandidateId, now: TimeMs) -> u64 {
        self.scheduler.on_ended(on);
        self.probation.on_attempt_ended(on);
        self.attempts
            .remove(&(part, on))
            .map_or(0, |attempt| attempt.unfrozen_ms(now))
    }

    /// Returns whether a candidate has offered a free slot for each part that is placed on it.
    pub(crate) fn has_slot_for_each_part(&self, on: CandidateId) -> bool {
        self.scheduler.excess(on) == 0
    }

    /// Judges a result. The times are those of [`crate::schedule::Scheduler::on_result`].
    pub fn on_result(
        &mut self,
        (part, on): (u32, CandidateId),
        exit: &Exit,
        (run_ms, total_ms): (u64, u64),
        recent: &mut RecentFailures,
        now: TimeMs,
    ) -> Verdict {
        self.progressed = now;
        self.busy_since = None;
        self.stalls.on_result(on);
        self.moving.remove(&part);

        // A failure may be the host's fault. It stays in doubt while another run can still decide.
        let may_be_fault_of_host = self.may_be_fault_of_host(exit);
        if may_be_fault_of_host && self.awaits_older_run(part, now) {
            self.doubted.entry(part).or_insert((on, now));
            return Verdict::Doubted;
        }

        if may_be_fault_of_host && self.has_probation() {
            self.probation
                .on_failure(part, on, if run_ms == 0 { total_ms } else { run_ms });
            let is_final = if self.doubted.contains_key(&part) {
                self.probation.credibility(on) == Credibility::Proven
            } else {
                self.probation.is_trusted(on)
                    || !self.may_get_review(part)
                    || self.is_lone_failure(part, on)
            };
            if !is_final {
                self.doubted.entry(part).or_insert((on, now));
                return Verdict::Doubted;
            }
        } else {
            self.probation.on_success(part, on);
            self.retries.report_result(part, on, recent, now);

            // An untrusted host can put any run time in its receipt, so use the time that this node
            // has observed instead.
            let is_trusted = self.kind.trusts_reports() || on.host == self.submission.requester;
            let believed_ms = if is_trusted {
                run_ms.min(total_ms)
            } else {
                total_ms
            };
            self.scheduler.on_result(on, believed_ms, total_ms);
            self.scheduler.on_reported(on, run_ms.min(total_ms));
        }

        self.on_part_ended(part);
        Verdict::Final
    }

    /// Returns what a refusal with this code costs a candidate.
    pub fn penalty(&mut self, on: CandidateId, code: FailureCode, now: TimeMs) -> Penalty {
        // Another host could lie about a job, so only this node is believed. An attached agent is
        // believed too, because no one else can give its answers.
        let is_believed = on.host == self.submission.requester || on.agent.is_some();
        let is_trusted = is_believed || self.kind.trusts_reports();
        let has_other_parts = self.submission.spec.parts.len() > 1;

        let penalty = match code {
            FailureCode::Invalid | FailureCode::Blocked if is_believed => Penalty::BadInput,
            FailureCode::Declined | FailureCode::Exited if is_trusted && has_other_parts => {
                Penalty::PartDeclined
            }
            FailureCode::Declined | FailureCode::Exited => Penalty::Declined,
            // The next survey leaves the candidate out if this node sees the same freeze or denial.
            FailureCode::Frozen => return Penalty::Transient,
            FailureCode::Forbidden => Penalty::Transient,
            code if code.retry() == Retry::Later => Penalty::Transient,
            _ => Penalty::Failed,
        };

        // An untrusted host could hold up a part for ever with temporary refusals.
        if penalty == Penalty::Transient && !is_trusted && self.stalls.on_refused(on, now) {
            return Penalty::Declined;
        }
        if code == FailureCode::Busy {
            self.progressed = now;
            self.busy_since.get_or_insert(now);
        }
        penalty
    }

    /// Records an attempt that has ended without a result after `total_ms`.
    ///
    /// # Errors
    /// Returns the part's failure if it must not be tried again.
    pub fn on_failure(
        &mut self,
        (part, on): (u32, CandidateId),
        (penalty, failure): (Penalty, Failure),
        total_ms: u64,
        now: TimeMs,
    ) -> Result<(), Failure> {
        self.moving.remove(&part);

        self.awaits_owner |= failure.code == FailureCode::Displaced;
        if matches!(failure.code, FailureCode::Draining | FailureCode::Preempted) {
            self.awaits_owner = true;
            self.avoidance.on_refused(part, on, failure.code, now);
        }

        if penalty == Penalty::Transient {
            // A host that has stopped one part still takes the others.
            let is_stop = matches!(
                failure.code,
                FailureCode::Preempted | FailureCode::Displaced
            );
            if !is_stop || !self.kind.trusts_reports() {
                self.scheduler.on_refused(on, now);
            }
        } else {
            self.progressed = now;
        }

        // A shared probation treats each single task of the class as one part.
        let is_declined = penalty == Penalty::Declined && self.probation.is_shared();
        if is_declined
            || self.has_probation() && matches!(penalty, Penalty::Failed | Penalty::PartDeclined)
        {
            self.probation.on_failure(part, on, total_ms);
        }

        if self.attempt_count(part) > 0 {
            // The part's other run decides its outcome, so this one only rules out its own
            // candidate.
            let penalty = if penalty == Penalty::BadInput {
                Penalty::PartDeclined
            } else {
                penalty
            };
            drop(self.retries.on_failure(part, on, penalty, failure));
            return Ok(());
        }

        self.retries
            .on_failure(part, on, penalty, failure)
            .inspect_err(|_| self.on_part_ended(part))?;

        // Every available host has declined, so the input is the likely cause. Clear their
        // failures, because the task may now wait a long time for an absent host.
        if is_declined && self.usable(part).next().is_none() {
            self.probation.on_bad_input(part);
        }
        Ok(())
    }

    /// Returns whether another host might give a different exit. A limit that the task has set
    /// would end the part on any host, but the default limits differ between hosts.
    const fn may_be_fault_of_host(&self, exit: &Exit) -> bool {
        match (exit, &self.submission.spec.program) {
            (Exit::Code(1..) | Exit::Signal(_), _) => true,
            (Exit::OutOfMemory { .. }, Program::Native(program)) => {
                program.resources.memory_bytes.is_none()
            }
            (Exit::OutputLimit, Program::Native(program)) => {
                program.resources.output_bytes.is_none()
            }
            _ => false,
        }
    }

    pub(super) fn on_part_ended(&mut self, part: u32) {
        self.doubted.remove(&part);
        self.returning.retain(|(of, _)| *of != part);
        let losers = self
            .attempts
            .range_mut(first_of(part)..)
            .take_while(|((of, _), _)| *of == part);
        for (_, attempt) in losers {
            attempt.role = Role::Stopped;
        }
        self.avoidance.on_part_ended(part);
        self.moving.remove(&part);
        self.probation.on_bad_input(part);
    }
}
