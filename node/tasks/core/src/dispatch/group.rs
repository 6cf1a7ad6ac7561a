//! Places the parts of a group. They are never hedged or moved, and a part without a host fails
//! with the reason.

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::failure::{Failure, FailureCode, Retry};

use super::actions::UNREPEATABLE_RETURN_MS;
use super::{Action, Dispatcher};
use crate::record::TaskRecord;
use crate::schedule::recent_failures::RecentFailures;
use crate::schedule::{Candidate, CandidateId};

/// Maximum number of a gang's parts on one candidate.
const GANG_SLOTS_MAX: u32 = 64;

impl Dispatcher<'_> {
    /// Returns why the last survey found no host for a part of a group that is not placed.
    pub fn absence_of(&self, part: u32) -> Option<Failure> {
        let coverage = self
            .coverage
            .as_ref()
            .filter(|coverage| !coverage.is_partial)?;
        if self.attempt_count(part) > 0 || self.hosts_for(part).next().is_some() {
            return None;
        }

        // For a pinned part, report what its own host answered.
        if let Some(pin) = self.submission.pins.get(part as usize) {
            let refusal = coverage
                .refusals
                .iter()
                .find(|(host, _)| *host == pin.host)
                .map(|(_, refusal)| refusal);
            let general = coverage
                .obstacle
                .as_ref()
                .filter(|_| coverage.refusals.is_empty());
            return Some(
                refusal
                    .or(general)
                    .cloned()
                    .unwrap_or_else(|| Failure::absent("its host made no offer")),
            );
        }

        let slots: u32 = self
            .scheduler
            .candidates()
            .iter()
            .map(|it| self.gang_slots(it))
            .sum();
        let parts = self.submission.spec.parts.len();
        let others = coverage
            .obstacle
            .as_ref()
            .map(|obstacle| format!(" ({obstacle})"))
            .unwrap_or_default();

        let code = if coverage.has_absent_host {
            FailureCode::Unavailable
        } else {
            FailureCode::Declined
        };
        let advice = match self.submission.spec.program.connectivity().ranks {
            None => "use fewer or smaller parts, or a lower --min",
            Some(ranks) if ranks.may_share_hosts => "use fewer or smaller ranks",
            Some(_) => "lower --nodes, or add --share-hosts",
        };
        Some(Failure::new(
            code,
            format!("the hosts can run only {slots} of {parts} parts at once{others}; {advice}"),
        ))
    }

    /// Returns whether a part of a group is ordered again after a failure. `has_run` says whether
    /// its host has reported it as running. A gang's run is reported as running even while it waits
    /// for the start time.
    pub fn may_order_again(&self, record: &TaskRecord, code: FailureCode, has_run: bool) -> bool {
        let has_not_started = if self.submission.spec.options.together {
            // Without a start time, even a run that its host has lost or suspended had no effect.
            record.start_at().is_none()
                && (code.has_not_started() || code == FailureCode::Unavailable)
        } else {
            !has_run && code.has_not_started()
        };
        has_not_started && (code == FailureCode::Busy || self.awaits_absent_hosts(record))
    }

    /// Sets whether a gang is backing off so that other tasks can use the hosts. It places no part
    /// meanwhile.
    pub const fn set_yielding(&mut self, is_yielding: bool) {
        self.is_yielding = is_yielding;
    }

    pub(super) fn next_group_action(
        &self,
        record: &TaskRecord,
        recent: &RecentFailures,
        now: TimeMs,
    ) -> Option<(u32, Action)> {
        if self.is_yielding {
            return None;
        }

        // A host gets a second survey in any case, so that one lost message does not leave it out.
        let is_patient = self.is_first_survey || self.awaits_absent_hosts(record);
        self.unplaced(record).find_map(|part| {
            let action = if let Some(on) = self.returning_to(part) {
                self.follow_paid_run(part, on, now)?
            } else if let Some(obstacle) = record.obstacle_to_new_run(part) {
                Action::Fail(obstacle)
            } else if let Some(absence) = self.absence_of(part) {
                let waits = absence.code == FailureCode::Busy
                    || is_patient && absence.code.retry() == Retry::Later;
                (!waits).then_some(Action::Fail(absence))?
            } else {
                let hosts: Vec<_> = self.hosts_for(part).map(|candidate| candidate.id).collect();
                let is_idle = |on| hosts.contains(&on) && self.scheduler.free_slots(on) > 0;
                let idle = self.choose(part, 0, is_idle, recent, now);
                Action::Start(
                    idle.or_else(|| self.choose(part, 0, |on| hosts.contains(&on), recent, now))?,
                )
            };
            Some((part, action))
        })
    }

    /// After a restart, a paid run can be followed only with a new offer.
    fn follow_paid_run(&self, part: u32, on: CandidateId, now: TimeMs) -> Option<Action> {
        let is_late = now.since_ms(self.started) > UNREPEATABLE_RETURN_MS;
        let give_up = || {
            Action::Fail(Failure::incomplete(
                "its host does not answer; it may or may not have run",
            ))
        };
        self.placement_on(part, on, now)
            .map(Action::Start)
            .or_else(|| is_late.then(give_up))
    }

    fn awaits_absent_hosts(&self, record: &TaskRecord) -> bool {
        self.submission.spec.options.timeout_ms.is_some() && !record.has_met_minimum()
    }

    /// Returns the candidates that can take a part of a group. A gang's part must not queue behind
    /// another part, because that one keeps its slot until both are ready (a deadlock).
    fn hosts_for(&self, part: u32) -> impl Iterator<Item = &Candidate> {
        let pin = self.submission.pins.get(part as usize);
        self.scheduler
            .candidates()
            .iter()
            .filter(move |candidate| match pin {
                Some(pin) => candidate.id == *pin,
                None => self.scheduler.placed(candidate.id) < self.gang_slots(candidate),
            })
    }

    fn gang_slots(&self, candidate: &Candidate) -> u32 {
        match self.submission.spec.program.connectivity().ranks {
            Some(ranks) if !ranks.may_share_hosts => candidate.slots.min(1),
            _ => candidate.slots.min(GANG_SLOTS_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::NetworkKind;
    use mesh30k_types::time::MeshTimeUs;

    use super::*;
    use crate::dispatch::Coverage;
    use crate::record::tests::submission;
    use crate::record::{Event, Submission};
    use crate::schedule::tests::host;

    /// Returns the host or the failure of each part that gets one. Nodes 2 and 3 offer one slot
    /// each.
    fn placed(task: &Submission, mut record: TaskRecord) -> Vec<Result<u64, FailureCode>> {
        let mut dispatcher = Dispatcher::new(task, &record, NetworkKind::Private, TimeMs(0));
        for _ in 0..2 {
            dispatcher.on_survey(
                [2, 3]
                    .map(|node| Candidate {
                        slots: 1,
                        ..host(node)
                    })
                    .into(),
                Coverage::default(),
                TimeMs(0),
            );
        }
        let mut outcomes = Vec::new();
        while let Some((part, action)) =
            dispatcher.next_action(&record, &RecentFailures::default(), TimeMs(0))
        {
            match action {
                Action::Start(placement) => outcomes.push(Ok(placement.candidate.id.host.0)),
                Action::Fail(failure) => {
                    outcomes.push(Err(failure.code));
                    record.apply(TimeMs(0), Event::PartFailed { part, failure });
                }
                other => panic!("{other:?}"),
            }
        }
        outcomes
    }

    #[test]
    fn absent_member_is_awaited_only_with_a_timeout() {
        let mut task = Submission {
            pins: [4, 3, 2].map(|node| host(node).id).into(),
            ..submission()
        };
        task.spec.options.all = true;
        assert_eq!(
            placed(&task, TaskRecord::new(&task)),
            [Err(FailureCode::Absent), Ok(3), Ok(2)]
        );
        task.spec.options.timeout_ms = Some(1_000);
        assert_eq!(placed(&task, TaskRecord::new(&task)), [Ok(3), Ok(2)]);
    }

    #[test]
    fn lost_run_is_ordered_again_only_before_the_start_time() {
        let repeats = |task: &Submission, record: &TaskRecord| {
            Dispatcher::new(task, record, NetworkKind::Private, TimeMs(0)).may_order_again(
                record,
                FailureCode::Unavailable,
                true,
            )
        };
        let mut task = submission();
        task.spec.options.all = true;
        task.spec.options.timeout_ms = Some(1_000);
        assert!(!repeats(&task, &TaskRecord::new(&task)));
        task.spec.options.together = true;
        let mut record = TaskRecord::new(&task);
        assert!(repeats(&task, &record));
        record.apply(
            TimeMs(0),
            Event::Scheduled {
                start_at: MeshTimeUs(1),
            },
        );
        assert!(!repeats(&task, &record));
    }

    #[test]
    fn gang_gets_no_run_beyond_the_slots_or_after_its_decision() {
        let mut task = submission();
        task.spec.options.together = true;
        let mut record = TaskRecord::new(&task);
        assert_eq!(
            placed(&task, record.clone()),
            [Ok(2), Ok(3), Err(FailureCode::Declined)]
        );
        record.apply(
            TimeMs(0),
            Event::Scheduled {
                start_at: MeshTimeUs(1),
            },
        );
        assert_eq!(placed(&task, record), [Err(FailureCode::Incomplete); 3]);
    }
}
