//! Event summaries (aggregated acknowledgements). Each cluster and sector sends its summary up the
//! event tree. A summary is compact, so one node can merge 100 of them.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, Hash, Scope};
use mesh30k_types::time::MeshTimeUs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::id::EventId;
use super::message::ConflictKind;
use super::outcome::AgentOutcome;
use super::spec::class_index;
use crate::delay::ErrorHistogram;
use crate::quorum::TrinaryCounts;

/// Maximum number of conflicts reported in detail. Further conflicts are only counted.
pub const MAX_CONFLICTS: usize = 64;

/// Agent counts for one class. Invariant: `enrolled = released + conflict + transit`.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
pub struct StateCounts {
    /// Number of agents selected at dispatch.
    pub enrolled: u32,
    /// Number of agents that were armed by the target time, according to their cluster lead. If the
    /// event stops above the agent level (see [`super::Reach`]), this counts the agents reported as
    /// available instead.
    pub armed_by_target: u32,
    /// Number of agents that released their result, whether on time or not.
    pub released: u32,
    /// Number of agents that were armed after the target time and still released their result.
    pub late: u32,
    /// Number of agents that reported a conflict.
    pub conflict: u32,
    /// Number of agents with no result. They are still working, unresponsive, or have missed the
    /// event.
    pub transit: u32,
}

impl StateCounts {
    fn merge(&mut self, other: &Self) {
        self.enrolled = self.enrolled.saturating_add(other.enrolled);
        self.armed_by_target = self.armed_by_target.saturating_add(other.armed_by_target);
        self.released = self.released.saturating_add(other.released);
        self.late = self.late.saturating_add(other.late);
        self.conflict = self.conflict.saturating_add(other.conflict);
        self.transit = self.transit.saturating_add(other.transit);
    }

    fn is_consistent(&self) -> bool {
        let parts = u64::from(self.released)
            .saturating_add(u64::from(self.conflict))
            .saturating_add(u64::from(self.transit));
        parts == u64::from(self.enrolled)
            && self.late <= self.released
            && self.armed_by_target <= self.enrolled
    }
}

/// The release with the largest timing error.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Slowest {
    pub agent: AgentId,
    /// Release time minus target time, as estimated by the agent's cluster lead.
    pub error_us: i64,
}

/// A conflict reported by an agent.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ConflictReport {
    pub agent: AgentId,
    pub kind: ConflictKind,
    /// Hash of the agent's conflicting value.
    pub detail: Hash,
}

/// The mergeable part of a summary. Merging preserves every count. It is associative, and
/// commutative except for the order of the outcomes.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Tally {
    /// Counts by class, in the order of [`class_index`].
    pub classes: [StateCounts; 6],
    /// Histogram of release errors, as estimated by the cluster leads.
    pub errors: ErrorHistogram,
    /// Number of releases that were certainly on time. They are inside the window even with the
    /// worst-case clock error.
    pub proved: u32,
    /// Number of releases that were probably on time. Their estimated release time is inside the
    /// window.
    pub estimated: u32,
    /// Number of releases that were possibly on time. They are inside the window with the best-case
    /// clock error.
    pub possible: u32,
    /// The release with the largest timing error.
    pub slowest: Option<Slowest>,
    /// Up to [`MAX_CONFLICTS`] conflicts that hosts detected, ordered by agent id. A conflict that
    /// a program states is no fault, so it appears only in the counts and the outcomes.
    pub conflicts: Vec<ConflictReport>,
    /// Number of agents whose work was also sent to a standby.
    pub hedged: u32,
    /// Number of agents that were denied a standby because the hedge budget was exhausted. A
    /// non-zero value indicates overload.
    pub unhedged: u32,
    /// Number of duplicate releases, where both an agent and its standby released a result. Only
    /// the first release counts.
    pub duplicates: u32,
    /// Number of agents in TRANSIT from which no result is expected. They reported a miss, or are
    /// down, frozen or unmeasured, and have no standby. The summary does not wait for them.
    pub unattended: u32,
    /// Number of agents with both a predicted and a measured latency.
    pub timed: u32,
    /// Number of agents in `timed` with an accurately predicted network delay (within
    /// [`super::PREDICTED_WITHIN_US`]).
    pub predicted: u32,
    /// Number of agents in `timed` with an accurately predicted processing time (within
    /// [`super::PREDICTED_WITHIN_US`]). No SLO applies to this count.
    pub work_predicted: u32,
    /// Number of agents that said ready and have not withdrawn. An event's minimum applies to this
    /// count.
    pub ready: u32,
    /// Number of agents that started their action and have not reported its end.
    pub running: u32,
    /// The largest known error bound of the clocks that measured the releases.
    pub clock_bound_us: Option<u32>,
    /// For an action, the outcome of each agent, ordered by id. Nothing is known about an agent
    /// without one. The orchestrator's own progress reports have no outcomes.
    pub outcomes: Vec<AgentOutcome>,
}

impl Tally {
    /// Creates a tally in which all enrolled agents are in TRANSIT.
    pub fn all_transit(enrolled: &[u32; 6]) -> Self {
        let mut tally = Self::default();
        for (counts, enrolled) in tally.classes.iter_mut().zip(enrolled) {
            counts.enrolled = *enrolled;
            counts.transit = *enrolled;
        }
        tally
    }

    /// Creates the tally for an event that stops at a cluster lead or coordinator. `confirmed`
    /// holds the number of available agents per class.
    ///
    /// All agents count as in TRANSIT, because none was contacted.
    pub fn confirmed(enrolled: &[u32; 6], confirmed: &[u32; 6]) -> Self {
        let mut tally = Self::all_transit(enrolled);
        for (counts, confirmed) in tally.classes.iter_mut().zip(confirmed) {
            counts.armed_by_target = (*confirmed).min(counts.enrolled);
        }
        tally.unattended = tally.sum(|counts| counts.transit);
        tally
    }

    /// Merges in the tally of another subtree.
    pub fn merge(&mut self, other: &Self) {
        self.merge_counts(other);
        self.outcomes.extend_from_slice(&other.outcomes);
    }

    /// Merges in everything except the outcomes.
    pub(super) fn merge_counts(&mut self, other: &Self) {
        self.ready = self.ready.saturating_add(other.ready);
        self.running = self.running.saturating_add(other.running);
        self.clock_bound_us = self.clock_bound_us.max(other.clock_bound_us);
        for (own, theirs) in self.classes.iter_mut().zip(&other.classes) {
            own.merge(theirs);
        }
        self.errors.merge(&other.errors);
        self.proved = self.proved.saturating_add(other.proved);
        self.estimated = self.estimated.saturating_add(other.estimated);
        self.possible = self.possible.saturating_add(other.possible);
        self.hedged = self.hedged.saturating_add(other.hedged);
        self.unhedged = self.unhedged.saturating_add(other.unhedged);
        self.duplicates = self.duplicates.saturating_add(other.duplicates);
        self.unattended = self.unattended.saturating_add(other.unattended);
        self.timed = self.timed.saturating_add(other.timed);
        self.predicted = self.predicted.saturating_add(other.predicted);
        self.work_predicted = self.work_predicted.saturating_add(other.work_predicted);

        if let Some(slowest) = other.slowest {
            self.note_slowest(slowest);
        }
        self.conflicts
            .extend(other.conflicts.iter().take(MAX_CONFLICTS));
        self.conflicts.sort_unstable();
        self.conflicts.truncate(MAX_CONFLICTS);
    }

    /// Updates `slowest` if `candidate` has a larger timing error. Ties go to the lower agent id,
    /// then to the later release.
    pub fn note_slowest(&mut self, candidate: Slowest) {
        let rank = |s: &Slowest| {
            (
                s.error_us.saturating_abs(),
                std::cmp::Reverse(s.agent),
                s.error_us,
            )
        };
        if self
            .slowest
            .as_ref()
            .is_none_or(|s| rank(&candidate) > rank(s))
        {
            self.slowest = Some(candidate);
        }
    }

    /// Returns, per class, how many of the agents that were enrolled at dispatch are missing from
    /// this tally. An agent that has changed its class since then does not count as missing.
    pub(super) fn missing(&self, dispatched: &[u32; 6]) -> [u32; 6] {
        let total = dispatched.iter().copied().fold(0, u32::saturating_add);
        let mut left = total.saturating_sub(self.sum(|counts| counts.enrolled));
        let mut missing = *dispatched;
        for (agents, counts) in missing.iter_mut().zip(&self.classes) {
            *agents = agents.saturating_sub(counts.enrolled).min(left);
            left = left.saturating_sub(*agents);
        }
        missing
    }

    /// Returns whether the counts are consistent with each other. If they are not, the receiver
    /// treats the sender as unresponsive.
    pub fn is_consistent(&self) -> bool {
        let released = u64::from(self.sum(|c| c.released));
        self.classes.iter().all(StateCounts::is_consistent)
            && self.errors.total() <= released
            && u64::from(self.proved) <= u64::from(self.estimated)
            && u64::from(self.estimated) <= u64::from(self.possible)
            && u64::from(self.possible) <= released
            && self.duplicates <= self.hedged
            && self.predicted <= self.timed
            && self.work_predicted <= self.timed
            && self.timed <= self.sum(|c| c.enrolled)
            && self.unattended <= self.sum(|c| c.transit)
            && u64::from(self.duplicates) <= released
            && u64::from(self.hedged).saturating_add(u64::from(self.unhedged))
                <= u64::from(self.sum(|c| c.enrolled))
            && self.conflicts.len() <= MAX_CONFLICTS.min(self.sum(|c| c.conflict) as usize)
            && self.ready <= self.sum(|c| c.enrolled)
            && u64::from(self.running) <= released
            && self.has_consistent_outcomes()
    }

    fn has_consistent_outcomes(&self) -> bool {
        let started = self
            .outcomes
            .iter()
            .filter(|outcome| outcome.has_started())
            .count();
        self.outcomes.len() <= self.sum(|c| c.enrolled) as usize
            && started <= self.sum(|c| c.released) as usize
            && self
                .outcomes
                .is_sorted_by(|before, after| before.agent < after.agent)
            && self.outcomes.iter().all(AgentOutcome::is_consistent)
    }

    /// Sums one counter over all classes.
    pub fn sum(&self, value_of: impl Fn(&StateCounts) -> u32) -> u32 {
        self.classes
            .iter()
            .map(value_of)
            .fold(0, u32::saturating_add)
    }

    /// Returns the number of agents that may still answer.
    pub fn awaited(&self) -> u32 {
        self.sum(|counts| counts.transit)
            .saturating_sub(self.unattended)
    }

    /// Returns the counts for one class.
    pub fn class(&self, class: AgentClass) -> StateCounts {
        self.classes
            .get(class_index(class))
            .copied()
            .unwrap_or_default()
    }

    /// Returns the ready, conflict and transit counts over all enrolled agents.
    pub fn trinary(&self) -> TrinaryCounts {
        TrinaryCounts {
            ready: u64::from(self.sum(|c| c.released)),
            conflict: u64::from(self.sum(|c| c.conflict)),
            transit: u64::from(self.sum(|c| c.transit)),
        }
    }
}

/// A cluster's or sector's summary of one event. It is sent when all agents have finished or at the
/// deadline. If late answers change the counts, corrected summaries follow.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct AggregatedAck {
    pub event: EventId,
    pub from: Scope,
    /// Zero for the first summary. Each correction has the next number and replaces the earlier
    /// summaries.
    pub revision: u32,
    /// Whether the sender expects no further answers. If some agent never answers, no summary may
    /// be marked as final.
    pub is_final: bool,
    /// Send time, in mesh time.
    pub sent_at: MeshTimeUs,
    /// One-way delay of the prepare message from the parent to this summary's sender, measured in
    /// mesh time.
    pub prepare_delay_us: i64,
    pub tally: Tally,
}

impl AggregatedAck {
    /// Creates the summary for an event that stops at a cluster lead or coordinator (see
    /// [`super::Reach`]). This summary is final, so no correction follows.
    pub const fn confirming(
        event: EventId,
        from: Scope,
        sent_at: MeshTimeUs,
        prepare_delay_us: i64,
        tally: Tally,
    ) -> Self {
        Self {
            event,
            from,
            revision: 0,
            is_final: true,
            sent_at,
            prepare_delay_us,
            tally,
        }
    }

    /// Returns whether this summary replaces an earlier one.
    pub const fn is_correction(&self) -> bool {
        self.revision > 0
    }

    /// Removes the outcomes of agents that belong to another subtree than the sender's. Returns
    /// whether there were any.
    ///
    /// Keeps agents that `cluster_of` does not know, because a program may act and then detach.
    pub fn drop_foreign_outcomes(
        &mut self,
        cluster_of: impl Fn(AgentId) -> Option<ClusterId>,
    ) -> bool {
        let before = self.tally.outcomes.len();
        let is_own =
            |agent| cluster_of(agent).is_none_or(|cluster| self.from.covers(agent, cluster));
        self.tally.outcomes.retain(|outcome| is_own(outcome.agent));
        self.tally.outcomes.len() < before
    }
}
