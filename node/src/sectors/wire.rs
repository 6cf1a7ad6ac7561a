//! What travels about sectors: on lane "control" and on the topics of sectors and summaries. Kinds are only ever appended.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_core::figures::{Excerpt, Window};
use mesh30k_core::health::{BreakerOrder, SectorHealth};
use mesh30k_core::heartbeat::SignedHostBatch;
use mesh30k_core::lead::{Fencing, SectorNews, Tenure};
use mesh30k_core::order::SignedOrder;
use mesh30k_core::registry::SectorSummary;
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};

/// A one-way message on lane "control".
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ControlNotice {
    /// A host's heartbeat, on its way to its home lead or to the coordinator.
    Batch {
        /// The sector whose group is to order it.
        sector: SectorId,
        batch: SignedHostBatch,
    },
    /// What a lead passes on to the coordinator each second; empty says that the lead lives.
    Forward {
        /// The cluster it leads.
        cluster: ClusterId,
        /// The right under which it does.
        tenure: Tenure,
        /// The newest batch of each host heard of since.
        batches: Vec<SignedHostBatch>,
    },
    /// A lead has not heard of a host for three heartbeats.
    Suspect {
        /// The cluster it leads.
        cluster: ClusterId,
        host: NodeId,
    },
    /// A suspected host is heard again.
    Cleared {
        /// The cluster whose lead says so.
        cluster: ClusterId,
        host: NodeId,
    },
    /// A coordinator found a gap: the host is to send everything.
    AskFull {
        sector: SectorId,
        /// The newest sequence its group has of this host.
        newest: u64,
    },
}

/// A request on lane "control".
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ControlRequest {
    /// Mesh time, please; only validators answer, and only when they know it.
    Clock,
    /// Who coordinates this sector?
    WhoLeads(SectorId),
    /// What changed in this sector after a position ([`Fencing::NONE`]: everything)?
    News {
        sector: SectorId,
        /// What the asker has.
        after: Fencing,
    },
    /// Do you reach this host? Asked of the host itself, it is a ping.
    Probe(NodeId),
    /// These are the orders I have; which have you?
    BreakerOrders(Vec<SignedOrder<BreakerOrder>>),
    /// What did you count of this sector as its coordinator?
    Figures { sector: SectorId, window: Window },
    /// Which program do you run?
    Version,
}

/// An answer on lane "control".
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ControlAnswer {
    /// The validator's mesh time at receipt and at answer.
    Clock {
        /// When the question came.
        received: TimeUs,
        /// When the answer left.
        answered: TimeUs,
    },
    /// Who coordinates, as far as the answerer knows.
    Leads(Option<Coordinator>),
    /// What changed, and who coordinates.
    News {
        news: SectorNews,
        /// They did not fit one message: ask again after their end.
        has_more: bool,
        /// Who coordinates, as far as the answerer knows.
        coordinator: Option<Coordinator>,
    },
    /// Why there is no answer, in a sentence.
    Refused(String),
    /// Whether the probed host answered.
    Reached(bool),
    BreakerOrders(Vec<SignedOrder<BreakerOrder>>),
    Figures(Box<Excerpt>),
    Version(String),
}

/// A message on lane "control".
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ControlMessage {
    /// One-way.
    Notice(ControlNotice),
    /// Wants an answer.
    Request(ControlRequest),
    Answer(ControlAnswer),
}

/// The leader of a sector's group in a term. Of two, the one with the greater term counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Coordinator {
    /// The term of its leadership.
    pub term: u64,
    pub node: NodeId,
}

/// A gossiped word of a coordinator, in an envelope that it signed in the domain of summaries.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SectorGossip {
    /// "I coordinate this sector": right after an election.
    Leads {
        sector: SectorId,
        /// The signer and its term.
        coordinator: Coordinator,
    },
    /// How the sector is, every 10 s.
    Summary {
        /// The signer and its term.
        coordinator: Coordinator,
        summary: SectorSummary,
        /// None from a coordinator that has not judged yet.
        health: Option<Box<SectorHealth>>,
    },
    /// What changed in it.
    News {
        /// The signer and its term.
        coordinator: Coordinator,
        /// What changed.
        news: SectorNews,
    },
}

impl SectorGossip {
    #[must_use]
    pub const fn sector(&self) -> SectorId {
        match self {
            Self::Leads { sector, .. } => *sector,
            Self::Summary { summary, .. } => summary.sector,
            Self::News { news, .. } => news.sector,
        }
    }

    /// Who says so.
    #[must_use]
    pub const fn coordinator(&self) -> Coordinator {
        match self {
            Self::Leads { coordinator, .. } | Self::Summary { coordinator, .. } | Self::News { coordinator, .. } => {
                *coordinator
            }
        }
    }
}
