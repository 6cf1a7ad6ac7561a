//! Sector messages on the "control" and "registry" lanes, and on the sector and summary topics. New
//! enum variants must be appended.

use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{ClusterId, Hash, NodeId, SectorId};
use mesh30k_membership_core::fencing::FencingToken;
use mesh30k_membership_core::health::{BreakerCommand, HealthBulletin, SectorHealth};
use mesh30k_membership_core::heartbeat::{AgentReport, SignedHostBatch};
use mesh30k_membership_core::lead::{FeedCursor, MemberUpdate, SectorDelta, SectorNews, Tenure};
use mesh30k_membership_core::registry::{Search, SectorSummary, Summary};
use mesh30k_membership_core::sli::{SliExcerpt, Window};
use mesh30k_runtime::request::MEMORY_TIME;
use mesh30k_runtime::{lanes, requests};
use mesh30k_types::command::SignedCommand;
use mesh30k_types::time::TimeUs;

/// Maximum time for which a hub holds a poll of a feed. It is a little longer than the interval
/// between lease renewals.
pub(crate) const FEED_LONG_POLL: Duration = Duration::from_millis(3_500);
/// Maximum time for which a hub holds a poll of its bulletin.
pub(crate) const BULLETIN_LONG_POLL: Duration = Duration::from_secs(15);
/// Time that a witness gets to answer a probe request. It covers the timeout of the witness's own
/// ping to a distant host.
const WITNESS_TIME: Duration = Duration::from_secs(6);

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
    /// What a member of release 0.1 gets in place of [`RegistryNotice::Update`].
    Delta(SectorDelta),
}

/// A one-way message on the "registry" lane, which has no envelopes.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum RegistryNotice {
    /// A private mesh's replacement for [`SectorGossip::Delta`]. The connection authenticates the
    /// coordinator, so the message needs neither its signature nor its votes.
    Update {
        update: MemberUpdate,
        /// The recipient's latest committed sequence number, or 0.
        committed: u64,
    },
}

requests! {
    /// A message on the "control" lane.
    pub enum ControlMessage on lanes::CONTROL {
        Notice(ControlNotice);
        /// Requests the time on the responder's debounced system clock. Only validators answer.
        GetClock -> Option<ClockStamps>;
        /// Requests the responder's mesh time. Only synchronised hubs and validators answer.
        GetMeshClock -> Option<(ClockStamps, MeshOffset)>;
        /// Requests a sector's current coordinator.
        WhoLeads { sector: SectorId } -> Option<CoordinatorClaim>;
        /// Requests a sector's changes after a log position. [`FencingToken::NONE`] requests the
        /// full state. The answer is `None` if the responder has no state for the sector.
        GetDelta { sector: SectorId, after: FencingToken } -> Option<DeltaPage>;
        /// Asks for a sign of life.
        Ping -> ();
        /// Asks the recipient to ping a host. Only voters of the host's sector get a result.
        ProbeHost { host: NodeId } -> Option<bool>, within WITNESS_TIME;
        /// Sends the requester's breaker commands, and requests the recipient's.
        BreakerOrders { orders: Vec<SignedCommand<BreakerCommand>> }
            -> Vec<SignedCommand<BreakerCommand>>;
        /// Requests the recipient's SLI history from its time as coordinator of a sector.
        GetSlis { sector: SectorId, window: Window } -> SliExcerpt;
        /// Asks any hub which sectors may have a matching agent, best first. `requester` only seeds
        /// the random choices.
        FindSectors { search: Search, requester: NodeId, limit: u32 } -> Vec<SectorId>;
        /// Asks a sector's voter for the signed heartbeats of hosts that have a matching agent. The
        /// answer is a part of the sector's state, and must not be applied to a replica.
        FindHosts { sector: SectorId, search: Search, requester: NodeId, limit: u32 }
            -> Option<SectorDelta>;
        /// Asks any hub for the statistics of the sectors for which it has a recent summary.
        GetTotals -> Vec<(SectorId, Summary)>;
        /// Long-polls a sector's feed, or requests all of it without a `cursor`. The answer names
        /// the coordinator if its term is later than `term`. It is `None` if the responder does not
        /// replicate the sector.
        PollFeed { sector: SectorId, term: u64, cursor: Option<FeedCursor> }
            -> Option<(SectorNews, Option<CoordinatorClaim>)>,
            within FEED_LONG_POLL.saturating_add(MEMORY_TIME);
        /// Requests a hub's health bulletin, unless it has the hash `known`.
        GetHealth { known: Option<Hash> } -> Option<Box<HealthBulletin>>;
        /// Long-polls for a health bulletin with another hash than `known`.
        PollHealth { known: Option<Hash> } -> Option<Box<HealthBulletin>>,
            within BULLETIN_LONG_POLL.saturating_add(MEMORY_TIME);
        /// Requests the agent reports of the recipient's next heartbeat. Only members of a private
        /// mesh answer.
        GetReports -> Vec<AgentReport>;
    }
}

/// The times at which a request arrived and was answered, on the responder's system clock.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub struct ClockStamps {
    pub received: TimeUs,
    pub answered: TimeUs,
}

/// The correction that turns a hub's system clock into mesh time.
#[derive(Clone, Copy, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct MeshOffset {
    /// Mesh time minus the system clock, in microseconds.
    pub offset_us: i64,
    /// Rate of change of the offset, in parts per billion.
    pub skew_ppb: i64,
    /// Error bound of the offset, in microseconds.
    pub bound_us: i64,
}

/// A sector's changes and its coordinator.
#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub struct DeltaPage {
    pub delta: SectorDelta,
    /// Whether the delta was truncated. If so, request the changes after its end position.
    pub has_more: bool,
    /// The coordinator known to the responder.
    pub claim: Option<CoordinatorClaim>,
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
