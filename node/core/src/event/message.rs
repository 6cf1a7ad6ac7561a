//! What travels on the event tree: down to hosts, back to leads, up to parents.

use std::fmt;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, ClusterId, Hash, NodeId, Scope};
use schemars::JsonSchema;

use super::aggregate::AggregatedAck;
use super::id::EventId;
use super::lead_time_report::LeadTimeReport;
use super::spec::SignedEvent;
use crate::clock::HostClock;
use crate::time::{LocalTimeUs, MeshTimeUs};

/// Most entries of one batch; what is more goes into a second one.
pub const MAX_BATCH: usize = 1_024;

/// A host may keep an ARMED for so long, until others leave for the same lead. Leads reckon with it.
pub const ARMED_ROUND_US: i64 = 40_000;

/// From a parent to a child lead or coordinator.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
#[expect(clippy::large_enum_variant, reason = "one per child and event, nearly all of them prepares")]
pub enum DownMessage {
    /// Stage this event and hold it.
    Prepare(Prepare),
    /// Stop this event if it is before T.
    Cancel(EventId),
}

/// An event on its way down.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Prepare {
    pub event: SignedEvent,
    /// When the sender wants the summary.
    pub deadline: MeshTimeUs,
    /// When the sender sent it, mesh time: the receiver learns from it how long the way takes.
    pub sent_at: MeshTimeUs,
}

/// From a child lead or coordinator to its parent.
#[derive(Clone, Debug, PartialEq, BorshSerialize, BorshDeserialize)]
pub enum UpMessage {
    /// What came of an event.
    Aggregate(Box<AggregatedAck>),
    /// What lead time this subtree needs.
    LeadTimes(Box<LeadTimeReport>),
}

impl UpMessage {
    /// The subtree it is about.
    #[must_use]
    pub fn child(&self) -> Scope {
        match self {
            Self::Aggregate(aggregate) => aggregate.from,
            Self::LeadTimes(report) => report.from,
        }
    }
}

/// From a lead to a host of its agents.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum HostMessage {
    /// The signed event itself, once per host, ahead of the prepares that name it.
    Stage(SignedEvent),
    Prepare(HostPrepare),
    /// Stop an event for all agents of the cluster.
    Cancel {
        cluster: ClusterId,
        event: EventId,
    },
    Probe(Probe),
    /// The right to release single slots changes hands.
    Rights(SlotRights),
}

/// A batch of prepares that leave in the same millisecond.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HostPrepare {
    /// Cluster of the lead, to which answers go.
    pub cluster: ClusterId,
    pub event: EventId,
    /// Send slot: when the lead sent the batch, mesh time.
    pub sent_at: MeshTimeUs,
    pub entries: Vec<PrepareEntry>,
}

/// One agent of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct PrepareEntry {
    pub agent: AgentId,
    /// Whose slot: its own, or the one it stands by for.
    pub slot: AgentId,
    /// T on the agent's own clock.
    pub target: LocalTimeUs,
    /// When the work begins, on the agent's own clock; past for at once. The prepare itself may come long before.
    pub start: LocalTimeUs,
}

/// Rights to release slots of one event, given and taken (ADR 0008).
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SlotRights {
    /// Cluster of the lead, to which answers go.
    pub cluster: ClusterId,
    pub event: EventId,
    pub orders: Vec<RightOrder>,
}

/// One right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RightOrder {
    pub agent: AgentId,
    pub slot: AgentId,
    pub right: SlotRight,
}

/// What happens to a right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SlotRight {
    /// The standby may release: the primary said that it never will.
    Grant,
    /// Stop, and say so if you have not released and never will.
    GiveUp,
}

/// A clock exchange with several agents of one host.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Probe {
    /// Cluster of the lead, to which answers go.
    pub cluster: ClusterId,
    /// Number of the exchange at this lead.
    pub seq: u32,
    /// Also run the calibration work once and say how long it took.
    pub work: bool,
    pub agents: Vec<AgentId>,
}

/// From a host to the lead of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct HostReply {
    pub cluster: ClusterId,
    pub host: NodeId,
    pub answers: Vec<AgentAnswer>,
}

/// One agent's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct AgentAnswer {
    pub agent: AgentId,
    /// For whose slot: its own, or the one it stands by for; its own with a clock exchange.
    pub slot: AgentId,
    pub body: AnswerBody,
}

impl AgentAnswer {
    /// The same, kept for so long at the host; only a clock exchange says so.
    #[must_use]
    pub fn waited(mut self, us: i64) -> Self {
        if let AnswerBody::Probe { waited_us, .. } = &mut self.body {
            *waited_us = u32::try_from(us).unwrap_or(0);
        }
        self
    }
}

/// What an agent says; every instant is by its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum AnswerBody {
    /// Half of a clock exchange.
    Probe {
        seq: u32,
        /// t2.
        received: LocalTimeUs,
        /// t3.
        answered: LocalTimeUs,
        /// How long the calibration work took, when asked for.
        work_us: Option<u32>,
        /// What the agent's own time service says, where it has one.
        host_clock: Option<HostClock>,
        /// How long the host kept the answer after it had come from the agent, so that several leave in one message.
        waited_us: u32,
    },
    /// The work is done and its result kept back.
    Armed {
        event: EventId,
        /// When the prepare came.
        received: LocalTimeUs,
        /// When the work was to begin: at the wanted start, or at once if that was past.
        started: LocalTimeUs,
        /// When the work was done.
        armed: LocalTimeUs,
    },
    /// The result was given.
    Released {
        event: EventId,
        released: LocalTimeUs,
        /// Armed only after T.
        late: bool,
    },
    /// The agent contradicts.
    Conflict {
        event: EventId,
        kind: ConflictKind,
        /// Hash of what it has instead.
        detail: Hash,
    },
    /// The agent has not released this slot and never will.
    GaveUp { event: EventId },
}

/// In what an agent contradicts.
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
    /// Its context is another one.
    ContextDivergence,
    /// Its data say something else.
    DataContradiction,
    /// An effect before its cause.
    TemporalParadox,
    /// It cannot do this.
    CapabilityMismatch,
    /// A hash does not match.
    HashMismatch,
}

/// What an agent that contradicts does.
impl fmt::Display for ConflictKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::ContextDivergence => "has another context",
            Self::DataContradiction => "has data that say something else",
            Self::TemporalParadox => "saw an effect before its cause",
            Self::CapabilityMismatch => "can't do what is asked",
            Self::HashMismatch => "has another hash",
        })
    }
}
