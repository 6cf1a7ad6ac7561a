//! The retry budget of a task: which candidates its parts may still try, and how often.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::TimeMs;
use mesh30k_types::failure::{Failure, FailureCode, Retry};

use super::recent_failures::RecentFailures;
use crate::schedule::{Candidate, CandidateId, Placement, Scheduler};

/// Maximum number of failed runs of one part.
const RUNS_MAX: u32 = 5;
/// Maximum number of failed runs of one part on one candidate.
const RUNS_PER_CANDIDATE_MAX: u32 = 3;
/// After this many candidates have not delivered a part, it prefers established hosts. Otherwise, a
/// crowd of Sybil hosts with low quotes could delay it again and again, or use up its runs.
const CANDIDATES_TRIED_MAX: usize = 2;
/// A candidate that declines this many parts without delivering one has declined the task.
const PARTS_DECLINED_MAX: u32 = 16;

/// What a failed attempt means for its candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Penalty {
    /// The candidate was busy or unreachable. The part may try it again as often as it likes.
    Transient,
    /// The run failed. The part prefers other candidates from now on.
    Failed,
    /// The candidate will not do this task's work, or must not.
    Declined,
    /// The candidate will not run this part, but may run others.
    PartDeclined,
    /// The part would fail on every candidate.
    BadInput,
}

impl Penalty {
    /// Returns the penalty after this node could not lock the money for an attempt.
    pub const fn of_funding(code: FailureCode) -> Self {
        match (code, code.retry()) {
            (FailureCode::Internal | FailureCode::Frozen, _) | (_, Retry::Later) => Self::Transient,
            // Another host may be cheaper, or this one may have asked for more than the job needs.
            _ => Self::Declined,
        }
    }
}

/// The failed attempts of a task since it started or was last retried.
#[derive(Clone, Debug, Default)]
pub struct Retries {
    declined: BTreeSet<CandidateId>,
    /// The number of parts that each candidate has declined.
    parts_declined: BTreeMap<CandidateId, u32>,
    delivered: BTreeSet<CandidateId>,
    parts: BTreeMap<u32, PartFailures>,
    last: Option<Failure>,
}

#[derive(Clone, Debug, Default)]
struct PartFailures {
    runs: u32,
    /// The latest failure that the part itself may have caused.
    last: Option<Failure>,
    /// The number of failed runs on each candidate that the part has tried.
    tried: BTreeMap<CandidateId, u32>,
}

impl Retries {
    /// Records a failed attempt.
    ///
    /// # Errors
    /// Returns the reason why the part ends without a result, if it must not be tried again.
    pub fn on_failure(
        &mut self,
        part: u32,
        on: CandidateId,
        penalty: Penalty,
        failure: Failure,
    ) -> Result<(), Failure> {
        let failures = self.parts.entry(part).or_default();
        let runs = failures.tried.entry(on).or_default();
        self.last = Some(failure.clone());

        match penalty {
            Penalty::BadInput => Err(failure),
            Penalty::PartDeclined => {
                *runs = RUNS_PER_CANDIDATE_MAX;
                failures.last = Some(failure);

                let count = self.parts_declined.entry(on).or_default();
                *count = count.saturating_add(1);
                if *count >= PARTS_DECLINED_MAX && !self.delivered.contains(&on) {
                    self.declined.insert(on);
                }
                Ok(())
            }
            Penalty::Transient => Ok(()),
            Penalty::Declined => {
                self.declined.insert(on);
                Ok(())
            }
            Penalty::Failed => {
                *runs = runs.saturating_add(1);
                failures.last = Some(failure);
                self.count_run(part)
            }
        }
    }

    /// Tells `recent` that `on` has delivered a part, and which other agents have failed it. Their
    /// failures count only now, because until the part succeeds somewhere, its input may be at
    /// fault.
    pub fn report_result(
        &mut self,
        part: u32,
        on: CandidateId,
        recent: &mut RecentFailures,
        now: TimeMs,
    ) {
        self.delivered.insert(on);
        let tried = self
            .parts
            .get(&part)
            .into_iter()
            .flat_map(|failures| &failures.tried);
        let failed = tried
            .filter(|(_, runs)| **runs > 0)
            .filter_map(|(candidate, _)| candidate.agent);
        for agent in failed {
            recent.on_failure(agent, now);
        }
        if let Some(agent) = on.agent {
            recent.on_result(agent);
        }
    }

    /// Chooses a candidate like [`Scheduler::choose`], but avoids those on which the part has
    /// failed. An agent that has just failed other work gets the part only if it would otherwise
    /// wait.
    pub fn choose(
        &self,
        scheduler: &Scheduler,
        recent: &RecentFailures,
        part: u32,
        (input_bytes, backlog): (u64, usize),
        is_wanted: impl Fn(CandidateId) -> bool,
        now: TimeMs,
    ) -> Option<Placement> {
        let allowed = scheduler
            .candidates()
            .iter()
            .filter(|it| is_wanted(it.id) && self.allows(part, it.id));
        let tiers: Vec<_> = allowed
            .map(|it| (self.tier(scheduler, part, it, now), it.id))
            .collect();
        let best_tier = tiers.iter().map(|(tier, _)| *tier).min()?;
        let is_in_tier = |on| tiers.contains(&(best_tier, on));

        let best = scheduler.choose(input_bytes, backlog, is_in_tier, now)?;
        if !is_last_resort(recent, best.candidate.id, now) {
            return Some(best);
        }

        let is_healthy = |on| is_in_tier(on) && !is_last_resort(recent, on, now);
        scheduler
            .choose(input_bytes, backlog, is_healthy, now)
            .or(Some(best))
    }

    fn tier(&self, scheduler: &Scheduler, part: u32, candidate: &Candidate, now: TimeMs) -> Tier {
        if self.runs(part, candidate.id).unwrap_or(0) > 0 {
            return Tier::Failed;
        }

        // Cheap Sybil hosts could use up a part's runs, so prefer known hosts after a few misses.
        let is_wary = self
            .parts
            .get(&part)
            .is_some_and(|failures| failures.tried.len() >= CANDIDATES_TRIED_MAX);
        if is_wary && candidate.is_established && scheduler.is_working(candidate, now) {
            return Tier::Established;
        }
        Tier::Untried
    }

    /// Returns whether a part may run on a candidate.
    pub fn allows(&self, part: u32, on: CandidateId) -> bool {
        !self.declined.contains(&on) && self.runs(part, on).unwrap_or(0) < RUNS_PER_CANDIDATE_MAX
    }

    /// Returns whether a part has only had transient failures on a candidate. The timeline omits
    /// such retries.
    pub fn is_repeating(&self, part: u32, on: CandidateId) -> bool {
        self.runs(part, on) == Some(0)
    }

    /// Returns whether a part may run on a candidate, and has not failed there.
    pub(crate) fn is_untried(&self, part: u32, on: CandidateId) -> bool {
        !self.declined.contains(&on) && self.runs(part, on).unwrap_or(0) == 0
    }

    /// Returns the latest failure that a part itself may have caused.
    pub(crate) fn failure_of(&self, part: u32) -> Option<&Failure> {
        self.parts.get(&part)?.last.as_ref()
    }

    /// Returns the reason for the latest failure.
    pub const fn last(&self) -> Option<&Failure> {
        self.last.as_ref()
    }

    fn runs(&self, part: u32, on: CandidateId) -> Option<u32> {
        self.parts.get(&part)?.tried.get(&on).copied()
    }

    fn count_run(&mut self, part: u32) -> Result<(), Failure> {
        let runs = &mut self.parts.entry(part).or_default().runs;
        *runs = runs.saturating_add(1);
        match &self.last {
            Some(last) if *runs >= RUNS_MAX => Err(Failure::failed(format!(
                "part {part} failed {RUNS_MAX} times; last error: {last}"
            ))),
            _ => Ok(()),
        }
    }
}

/// How suitable a candidate is for a part's next run, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Tier {
    Established,
    Untried,
    Failed,
}

fn is_last_resort(recent: &RecentFailures, on: CandidateId, now: TimeMs) -> bool {
    on.agent
        .is_some_and(|agent| recent.is_last_resort(agent, now))
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::{AgentId, NodeId};

    use super::*;

    #[test]
    fn host_is_declined_for_its_price_but_not_for_a_local_error() {
        for code in [
            FailureCode::Internal,
            FailureCode::Frozen,
            FailureCode::Unavailable,
        ] {
            assert_eq!(Penalty::of_funding(code), Penalty::Transient);
        }
        for code in [FailureCode::Budget, FailureCode::LimitReached] {
            assert_eq!(Penalty::of_funding(code), Penalty::Declined);
        }
    }

    #[test]
    fn agent_is_blamed_only_for_a_part_that_another_delivers() {
        let mut retries = Retries::default();
        let on = |agent| CandidateId {
            host: NodeId(1),
            agent: Some(AgentId(agent)),
        };
        let attempts = [
            (0, 1, Penalty::Failed),
            (0, 2, Penalty::Transient),
            (0, 3, Penalty::Failed),
            (1, 4, Penalty::Failed),
        ];
        for (part, agent, penalty) in attempts {
            retries
                .on_failure(part, on(agent), penalty, Failure::failed("crashed"))
                .unwrap();
        }
        let mut recent = RecentFailures::default();
        retries.report_result(0, on(3), &mut recent, TimeMs(0));
        let avoided = [1, 2, 3, 4].map(|agent| recent.is_last_resort(AgentId(agent), TimeMs(0)));
        assert_eq!(avoided, [true, false, false, false]);
    }

    #[test]
    fn only_failed_runs_use_up_a_parts_attempts() {
        let mut retries = Retries::default();
        let on = |host| CandidateId {
            host: NodeId(host),
            agent: None,
        };
        for host in 0..100 {
            assert_eq!(
                retries.on_failure(0, on(1), Penalty::Transient, Failure::busy("")),
                Ok(())
            );
            assert_eq!(
                retries.on_failure(0, on(100 + host), Penalty::Declined, Failure::busy("")),
                Ok(())
            );
        }
        assert!(retries.allows(0, on(1)) && !retries.allows(7, on(100)));
        let outcomes = [1, 1, 1, 2, 2].map(|host| {
            retries.on_failure(0, on(host), Penalty::Failed, Failure::failed("crashed"))
        });
        assert!(
            outcomes[..4].iter().all(Result::is_ok)
                && outcomes[4].as_ref().unwrap_err().detail.contains("crashed")
        );
        assert!(!retries.allows(0, on(1)) && retries.allows(1, on(1)));
    }
}
