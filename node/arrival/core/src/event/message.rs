//! Messages of the event tree, between the orchestrator, sector coordinators, cluster leads and
//! hosts.
//!
//! A *slot* is the work of one enrolled agent (the primary) and is identified by that agent's id. A
//! standby may do the work instead.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, ClusterId, Hash, NodeId, Scope};
use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};
use schemars::JsonSchema;

use super::aggregate::AggregatedAck;
use super::id::EventId;
use super::lead_time_report::LeadTimeReport;
use super::outcome::{Miss, MissReason};
use super::spec::SignedEvent;
use crate::clock::ClockReport;

/// Maximum number of entries per batch. Larger sets are split.
pub const MAX_BATCH: usize = 1_024;

/// A host may delay an ARMED message this long to batch it with others for the same cluster lead.
/// Cluster leads allow for this delay.
pub const ARMED_ROUND_US: i64 = 40_000;

/// A message sent down the tree to a coordinator or cluster lead.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all messages are the large variant, and there is only one per subtree and \
        event"
)]
pub enum DownMessage {
    /// Accept this event and prepare for its target time.
    Prepare(Prepare),
    /// Cancel this event if its target time has not passed.
    Cancel(EventId),
    /// A cancellation because too few agents are ready. Unlike a user's, it counts against the
    /// SLOs.
    BelowMinimum(EventId),
}

/// An event being sent down the tree.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Prepare {
    pub event: SignedEvent,
    /// Time by which the sender needs the summary.
    pub deadline: MeshTimeUs,
    /// Send time, in mesh time. The receiver derives the hop delay from it.
    pub sent_at: MeshTimeUs,
}

/// A message from a cluster lead or coordinator to its parent.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub enum UpMessage {
    /// The summary of an event.
    Aggregate(Box<AggregatedAck>),
    /// The lead time that this subtree needs.
    LeadTimes(Box<LeadTimeReport>),
    /// Provisional counts. They are sent before the summary so that the orchestrator can reach a
    /// quorum decision early. Before the target time, they confirm receipt and say how many agents
    /// are ready.
    Progress(Box<AggregatedAck>),
}

impl UpMessage {
    /// Returns the subtree that the message describes.
    pub fn child(&self) -> Scope {
        match self {
            Self::Aggregate(aggregate) | Self::Progress(aggregate) => aggregate.from,
            Self::LeadTimes(report) => report.from,
        }
    }

    /// Returns the event that the message reports on, if any.
    pub fn event(&self) -> Option<EventId> {
        match self {
            Self::Aggregate(counts) | Self::Progress(counts) => Some(counts.event),
            Self::LeadTimes(_) => None,
        }
    }
}

/// A message from a cluster lead to a host of its agents.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[allow(
    clippy::large_enum_variant,
    reason = "a message is encoded or handled at once, and never stored in bulk"
)]
pub enum HostMessage {
    /// Delivers the signed event for the host to store (stage). It precedes the prepare messages
    /// for that event. For attached agents, both are repeated until the target time.
    Stage(SignedEvent),
    Prepare(HostPrepare),
    /// Cancels an event for all agents of the cluster.
    Cancel {
        cluster: ClusterId,
        event: EventId,
    },
    Probe(Probe),
    /// Grants or revokes permission for individual agents to release a result.
    Rights(SlotRights),
}

/// A batch of prepare messages that are due in the same millisecond.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HostPrepare {
    /// The sender's cluster. Answers go to its cluster lead.
    pub cluster: ClusterId,
    pub event: EventId,
    /// Time at which the cluster lead sent the batch, in mesh time.
    pub sent_at: MeshTimeUs,
    pub entries: Vec<PrepareEntry>,
}

/// The prepare message for one agent in a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PrepareEntry {
    pub agent: AgentId,
    /// The id of the primary. It differs from `agent` only if `agent` is a standby.
    pub slot: AgentId,
    /// The target time on the agent's own clock.
    pub target: LocalTimeUs,
    /// Time to start work, on the agent's clock. If this time has passed, the work starts
    /// immediately. The prepare message may arrive much earlier.
    pub start: LocalTimeUs,
}

/// Commands that decide whether an agent or its standby may release a result in one event
/// (ADR 0008).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SlotRights {
    /// The sender's cluster. Answers go to its cluster lead.
    pub cluster: ClusterId,
    pub event: EventId,
    pub orders: Vec<RightCommand>,
}

/// Grants or revokes permission for `agent` to release a result. `slot` is the id of the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RightCommand {
    pub agent: AgentId,
    pub slot: AgentId,
    pub right: SlotRight,
}

/// A change to an agent's permission to release a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SlotRight {
    /// The standby may release, because the primary has confirmed that it will not.
    Grant,
    /// The agent must stop. Unless it is too late to prevent the release, the agent confirms with
    /// [`AnswerBody::GaveUp`].
    GiveUp,
}

/// A clock exchange with several agents of one host.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Probe {
    /// The sender's cluster. Answers go to its cluster lead.
    pub cluster: ClusterId,
    /// Sequence number of the exchange at this cluster lead.
    pub seq: u32,
    /// Whether to also run the calibration work once and report its duration.
    pub work: bool,
    pub agents: Vec<AgentId>,
}

/// A batch of answers from a host to a cluster lead.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HostReply {
    pub cluster: ClusterId,
    pub host: NodeId,
    pub answers: Vec<AgentAnswer>,
}

/// One agent's answer.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct AgentAnswer {
    pub agent: AgentId,
    /// The id of the primary. It differs from `agent` only if `agent` is a standby.
    pub slot: AgentId,
    pub body: AnswerBody,
}

impl AgentAnswer {
    /// Records that the host buffered the answer for `us` microseconds. Only probe answers carry
    /// this value.
    #[must_use]
    pub fn waited(mut self, us: i64) -> Self {
        if let AnswerBody::Probe { waited_us, .. } = &mut self.body {
            *waited_us = u32::try_from(us).unwrap_or(0);
        }
        self
    }
}

/// The content of an agent's answer. All timestamps are on the agent's own clock.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum AnswerBody {
    /// The agent's half of a clock exchange.
    Probe {
        seq: u32,
        /// Receive time of the probe (t2).
        received: LocalTimeUs,
        /// Send time of the answer (t3).
        answered: LocalTimeUs,
        /// Duration of the calibration work, if it was requested.
        work_us: Option<u32>,
        /// The offset of the agent's clock, if its host knows it.
        host_clock: Option<ClockReport>,
        /// How long the host buffered the answer for batching.
        waited_us: u32,
    },
    /// The work is done and the result is being held.
    Armed {
        event: EventId,
        /// Receive time of the prepare message.
        received: LocalTimeUs,
        /// Scheduled start of the work, or the receive time if the scheduled start had already
        /// passed.
        started: LocalTimeUs,
        /// Time at which the work finished.
        armed: LocalTimeUs,
    },
    /// The result was released.
    Released {
        event: EventId,
        released: LocalTimeUs,
        /// Whether the agent was armed after the target time.
        late: bool,
        /// Whether the action is still running, so that `Finished` or `Missed` follows.
        is_running: bool,
        /// Error bound of the host's mesh time, if the agent is attached and the bound is known.
        clock_bound_us: Option<u32>,
    },
    /// The agent reports a conflict.
    Conflict {
        event: EventId,
        kind: ConflictKind,
        /// Hash of the agent's conflicting value.
        detail: Hash,
    },
    /// The agent has not released this result and never will.
    GaveUp { event: EventId },
    /// The agent received the event.
    Received { event: EventId },
    /// The action ended successfully.
    Finished { event: EventId },
    /// The agent does not act. After `Released`, this means that the action failed.
    Missed { event: EventId, miss: Miss },
}

impl AnswerBody {
    /// Returns whether the answer says only that the host has not heard from the program.
    pub(crate) fn is_silence(&self) -> bool {
        matches!(self, Self::Missed { miss, .. } if miss.reason == MissReason::NoAnswer)
    }

    /// Returns the event that the answer is about, or `None` for a probe answer.
    pub const fn event(&self) -> Option<EventId> {
        match self {
            Self::Probe { .. } => None,
            Self::Armed { event, .. }
            | Self::Released { event, .. }
            | Self::Conflict { event, .. }
            | Self::GaveUp { event }
            | Self::Received { event }
            | Self::Finished { event }
            | Self::Missed { event, .. } => Some(*event),
        }
    }
}

/// The kind of conflict that an agent reports.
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
    serde::Serialize,
    serde::Deserialize,
    JsonSchema,
)]
pub enum ConflictKind {
    /// The agent's context hash (chain, operators and parameters) differs from the expected one.
    ContextDivergence,
    /// The agent's data contradicts the event.
    DataContradiction,
    /// The agent cannot do the requested work.
    CapabilityMismatch,
    /// A hash does not match.
    HashMismatch,
}

/// Formats the conflict as a phrase that follows the agent's name.
impl fmt::Display for ConflictKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ContextDivergence => "has a different context",
            Self::DataContradiction => "has contradicting data",
            Self::CapabilityMismatch => "can't do what is asked",
            Self::HashMismatch => "has a different hash",
        })
    }
}
