//! The explanation of a placement: why a call went to one copy of an agent, and not to the others.

use mesh30k_ledger::types::{AgentId, NodeId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::work_time::WorkSource;
use super::{Candidate, CandidateId, Placement, Scheduler};
use crate::spec::Prefer;

/// Maximum number of copies that a [`Choice`] lists besides the chosen one.
const LEFT_MAX: usize = 4;

/// Why a call went to one of several copies of an agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CopyChoice")]
pub struct Choice {
    pub chosen: CallEstimate,
    /// Up to four other copies, the fastest first.
    pub left: Vec<LeftCopy>,
}

/// The time that a call was expected to take on one candidate, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CallEstimate {
    pub host: NodeId,
    pub agent: Option<AgentId>,
    /// The round trip, and the transfer of the input.
    pub network_ms: u64,
    /// The wait for a free slot.
    pub queue_ms: u64,
    pub work_ms: u64,
    pub work_source: WorkSource,
}

/// A copy that did not get the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeftCopy {
    pub reason: LeftReason,
    pub estimate: CallEstimate,
}

/// What decided between a copy and the chosen one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum LeftReason {
    /// The call is a probe, which measures a chosen copy that has had no calls for a while.
    Probe,
    /// It has failed this call or recent ones.
    Failures,
    /// Its round trip and its work time are clearly longer.
    Slower,
    /// It had no free slot, or did not answer.
    Busy,
    /// It is more expensive.
    Price,
    /// Its power is more carbon-intensive, or its location is not attested.
    Carbon,
    /// The chosen copy is on the requester's own node.
    OwnNode,
    /// It is about as fast, as cheap and as clean.
    Tie,
}

impl CallEstimate {
    /// Returns the expected time until the result.
    pub const fn total_ms(&self) -> u64 {
        self.unqueued_ms().saturating_add(self.queue_ms)
    }

    pub(super) const fn unqueued_ms(&self) -> u64 {
        self.network_ms.saturating_add(self.work_ms)
    }
}

impl Scheduler {
    /// Compares a placement with the other candidates. Returns `None` if there are none.
    ///
    /// `known_reason` returns the reasons that lie outside the scheduler.
    pub(crate) fn explain(
        &self,
        placement: &Placement,
        input_bytes: u64,
        known_reason: impl Fn(CandidateId) -> Option<LeftReason>,
        now: TimeMs,
    ) -> Option<Choice> {
        let mut left = Vec::new();
        for other in &self.candidates {
            if other.id == placement.candidate.id {
                continue;
            }
            let estimate = self.estimate(other, input_bytes, now);
            let reason = known_reason(other.id)
                .unwrap_or_else(|| self.reason_to_leave(other, &estimate, placement));
            left.push(LeftCopy { reason, estimate });
        }

        left.sort_by_key(|copy| copy.estimate.total_ms());
        left.truncate(LEFT_MAX);
        (!left.is_empty()).then_some(Choice {
            chosen: placement.estimate,
            left,
        })
    }

    /// Returns the first criterion of [`Self::choose`] on which `other` loses.
    fn reason_to_leave(
        &self,
        other: &Candidate,
        estimate: &CallEstimate,
        placement: &Placement,
    ) -> LeftReason {
        let chosen = &placement.candidate;
        let is_less_attested = chosen.is_attested && !other.is_attested;
        let is_preferred = Prefer::is_near_best(self.measure(other), self.measure(chosen));
        match self.prefer {
            Prefer::Cheap if !is_preferred => return LeftReason::Price,
            Prefer::Green if !is_preferred || is_less_attested => return LeftReason::Carbon,
            _ => {}
        }

        if estimate.work_source == WorkSource::Failing {
            LeftReason::Failures
        } else if estimate.unqueued_ms() > placement.nearly_ms() {
            LeftReason::Slower
        } else if estimate.total_ms() > placement.nearly_ms()
            || self.is_full(other) && placement.estimate.queue_ms == 0
        {
            LeftReason::Busy
        } else if other.rate > chosen.rate {
            LeftReason::Price
        } else if is_less_attested || other.mg_per_kwh > chosen.mg_per_kwh {
            LeftReason::Carbon
        } else if chosen.is_local {
            LeftReason::OwnNode
        } else if other.tie_break() < chosen.tie_break()
            || estimate.total_ms().saturating_add(placement.slack_ms()) < placement.finish_ms()
        {
            // It would have won, but the chosen host was the first to grant a slot.
            LeftReason::Busy
        } else {
            LeftReason::Tie
        }
    }
}
