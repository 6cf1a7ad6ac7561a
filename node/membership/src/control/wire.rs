//! Sector messages on the "control" lane and on the sector and summary topics. New enum variants
//! must be appended.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{ClusterId, Hash, NodeId, SectorId};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::health::{BreakerCommand, HealthBulletin, SectorHealth};
use mesh30k_membership_core::heartbeat::SignedHostBatch;
use mesh30k_membership_core::lead::{FeedCursor, SectorDelta, SectorNews, Tenure};
use mesh30k_membership_core::registry::{Search, SectorSummary, Summary};
use mesh30k_membership_core::sli::{SliExcerpt, Window};
use mesh30k_types::command::SignedCommand;
use mesh30k_types::time::TimeUs;

/// A one-way message on the "control" lane.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ControlNotice {
    /// A host's heartbeat batch, sent to its cluster lead or to the coordinator.
    Batch {
        /// The sector whose Raft group should commit the batch.
        sector: SectorId,
        batch: SignedHostBatch,
    },
    /// Heartbeat batches, forwarded by a cluster lead to the coordinator every second. An empty
    /// list is a keepalive.
    Forward {
        /// The cluster that the sender leads.
        cluster: ClusterId,
        /// The fencing token and role under which the sender leads the cluster.
        tenure: Tenure,
        /// The latest batch from each host since the previous forward.
        batches: Vec<SignedHostBatch>,
    },
    /// A cluster lead has missed three heartbeats from a host.
    Suspect {
        /// The cluster that the sender leads.
        cluster: ClusterId,
        host: NodeId,
    },
    /// A suspected host is sending heartbeats again.
    Cleared {
        /// The cluster that the sender leads.
        cluster: ClusterId,
        host: NodeId,
    },
    /// The coordinator detected a gap and requests a full batch from the host.
    AskFull {
        sector: SectorId,
        /// The host's latest committed sequence number.
        newest: u64,
    },
    /// A private mesh's replacement for [`SectorGossip::Delta`]. The connection authenticates the
    /// coordinator, so the message needs neither its signature nor its votes.
    Delta(SectorDelta),
}

/// A request on the "control" lane.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ControlRequest {
    /// Requests the time on the responder's system clock. Only validators answer.
    Clock,
    /// Requests a sector's current coordinator.
    WhoLeads(SectorId),
    /// Requests a sector's changes after a log position. [`FencingToken::NONE`] requests the full
    /// state.
    Delta {
        sector: SectorId,
        /// The last log position applied by the requester.
        after: FencingToken,
    },
    /// Asks the recipient to probe a host. If the recipient is that host, this is a ping.
    Probe(NodeId),
    /// Sends the requester's breaker commands and requests the recipient's.
    BreakerOrders(Vec<SignedCommand<BreakerCommand>>),
    /// Requests the recipient's SLI history from its time as coordinator of a sector.
    Slis { sector: SectorId, window: Window },
    /// A step of an agent search in a large mesh.
    Search(Box<SearchRequest>),
    /// Requests the responder's mesh time. Only synchronised hubs and validators answer.
    MeshClock,
    /// A long poll of a sector's feed.
    Feed {
        sector: SectorId,
        /// The term of the coordinator that the requester knows, or 0.
        term: u64,
        /// `None` requests the full feed at once.
        cursor: Option<FeedCursor>,
    },
    /// Requests a hub's health bulletin.
    Health {
        /// The hash of the last bulletin from this hub.
        known: Option<Hash>,
        /// Whether the hub should hold the request while its bulletin is the known one.
        waits: bool,
    },
}

/// A response on the "control" lane.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ControlAnswer {
    /// The validator's receive and send timestamps, on its debounced system clock.
    Clock {
        /// The time at which the request arrived.
        received: TimeUs,
        /// The time at which the response was sent.
        answered: TimeUs,
    },
    /// The coordinator known to the responder.
    Leads(Option<CoordinatorClaim>),
    /// A sector's changes and its coordinator.
    Delta {
        delta: SectorDelta,
        /// Whether the delta was truncated. If so, request the changes after its end position.
        has_more: bool,
        /// The coordinator known to the responder.
        claim: Option<CoordinatorClaim>,
    },
    /// The request was refused for the given reason.
    Refused(String),
    /// Whether the probed host answered.
    Reached(bool),
    BreakerOrders(Vec<SignedCommand<BreakerCommand>>),
    Slis(Box<SliExcerpt>),
    Search(SearchAnswer),
    /// A hub's timestamps on its system clock, and the correction that turns them into mesh time.
    MeshClock {
        received: TimeUs,
        answered: TimeUs,
        /// Mesh time minus the system clock, in microseconds.
        offset_us: i64,
        /// Rate of change of the offset, in parts per billion.
        skew_ppb: i64,
        /// Error bound of the offset, in microseconds.
        bound_us: i64,
    },
    Feed {
        news: Box<SectorNews>,
        /// The coordinator, if its term is later than the requester's.
        claim: Option<CoordinatorClaim>,
    },
    /// The hub's bulletin, or `None` if it is the known one.
    Health(Option<Box<HealthBulletin>>),
}

/// A step of an agent search, sent to a hub. `requester` only seeds the random choices.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SearchRequest {
    /// Asks any hub which sectors may have a matching agent.
    Sectors {
        search: Search,
        requester: NodeId,
        limit: u32,
    },
    /// Asks a sector's voter for the heartbeats of hosts that have a matching agent.
    Hosts {
        sector: SectorId,
        search: Search,
        requester: NodeId,
        limit: u32,
    },
    /// Asks any hub for the statistics of each sector.
    Totals,
}

/// A hub's response to a [`SearchRequest`].
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SearchAnswer {
    /// The sectors to ask, best first.
    Sectors(Vec<SectorId>),
    /// A part of the sector's state, with the hosts' signatures. It must not be applied to a
    /// replica.
    Hosts(Box<SectorDelta>),
    /// The statistics of the sectors for which the hub has a recent summary.
    Totals(Vec<(SectorId, Summary)>),
}

/// A message on the "control" lane.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum ControlMessage {
    /// A one-way message.
    Notice(ControlNotice),
    /// A message that expects a response.
    Request(ControlRequest),
    Answer(ControlAnswer),
}

/// The leader of a sector's Raft group in a given term. A higher term supersedes a lower one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Coordinator {
    /// The Raft term.
    pub term: u64,
    pub node: NodeId,
}

/// A coordinator and the signed Raft votes that elected it. Without them, any voter could claim the
/// highest term.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CoordinatorClaim {
    pub coordinator: Coordinator,
    pub votes: Vec<(NodeId, Signature)>,
}

/// A coordinator's gossip message. Its envelope is signed in the summary signature domain.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SectorGossip {
    /// Announces a new coordinator right after an election. In a large mesh, it is repeated as a
    /// keepalive.
    Leads {
        sector: SectorId,
        /// The signer and its term.
        claim: CoordinatorClaim,
    },
    /// The sector's status, sent every 10 s.
    Summary {
        /// The signer and its term.
        claim: CoordinatorClaim,
        summary: SectorSummary,
        /// `None` if the coordinator has not evaluated the sector's health yet.
        health: Option<Box<SectorHealth>>,
    },
    /// An incremental update of the sector's state.
    Delta {
        /// The signer and its term.
        claim: CoordinatorClaim,
        /// The changes.
        delta: SectorDelta,
    },
}

impl SectorGossip {
    pub const fn sector(&self) -> SectorId {
        match self {
            Self::Leads { sector, .. } => *sector,
            Self::Summary { summary, .. } => summary.sector,
            Self::Delta { delta, .. } => delta.sector,
        }
    }

    /// Returns the coordinator that sent the message.
    pub const fn claim(&self) -> &CoordinatorClaim {
        match self {
            Self::Leads { claim, .. } | Self::Summary { claim, .. } | Self::Delta { claim, .. } => {
                claim
            }
        }
    }
}
