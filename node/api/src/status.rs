//! `GET /v1/status`: how a node is, and what it does for the ledger by itself.

use mesh30k_core::conflict::ConflictCounts;
use mesh30k_ledger::features::upgrades::PendingUpgrade;
use mesh30k_ledger::types::{Hash, Height, NodeId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::health::HealthReport;

use crate::freezes::FreezeRow;
use crate::report::KeyFigures;
use crate::troubles::Trouble;

/// `GET /v1/status`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// Version of the program.
    pub version: String,
    /// Name of the chain.
    pub chain: String,
    /// Hash of the genesis.
    pub genesis: Hash,
    /// This node's number on the ledger, once registered.
    pub node: Option<NodeId>,
    /// Until then, why its last try to register came to nothing.
    pub registration_failure: Option<String>,
    /// Its libp2p identity.
    pub peer_id: String,
    /// `validator` or `observer`.
    pub role: String,
    /// Connected peers.
    pub peers: usize,
    /// How others reach it, as they measured it.
    #[serde(default)]
    pub reachability: Reachability,
    /// What its router does to connections, once that is known.
    pub nat: Option<NatKind>,
    /// Height of the last certified block executed here.
    pub final_height: Height,
    /// Its block time.
    pub final_time: TimeMs,
    /// The time by the node's own clock.
    pub clock: TimeMs,
    /// Height of the last block ordered by the validators, as far as this node knows.
    pub ordered_height: Height,
    /// Which validator leads the global group, when known.
    pub leader: Option<NodeId>,
    /// Why the chain stands still, when it does.
    pub halted: Option<String>,
    #[serde(default)]
    pub protocol: ProtocolRow,
    /// Room on the disk of the data directory, and whether anything is written.
    pub disk: DiskRow,
    /// Transactions waiting here.
    pub pool: usize,
    /// Agents hosted by this node.
    pub hosted_agents: usize,
    /// The mode, what failed, and the first 16 breakers that are not closed.
    #[serde(default)]
    pub health: HealthReport,
    /// Of the whole mesh, as the sectors' coordinators last told.
    #[serde(default)]
    pub conflicts: ConflictCounts,
    /// What the node does for the ledger by itself, and when it last did.
    pub duties: Vec<DutyRow>,
    /// Of the last 24 hours in this node's own sectors; up to half a minute old.
    #[serde(default)]
    pub key_figures: KeyFigures,
    /// How the delays of the hosted agents come about, in words; empty when nothing is replayed.
    pub replay: String,
    /// All that is wrong with what to do, the worst first; empty when all is well.
    #[serde(default)]
    pub troubles: Vec<Trouble>,
    /// What is still missing before the node is ready; empty when ready.
    pub not_ready: Vec<String>,
    /// What somebody should look at although the node serves, such as hosts that are gone; one sentence each.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// What stands still.
    #[serde(default)]
    pub freezes: Vec<FreezeRow>,
    /// Resident memory of the process in KiB, its peak.
    pub peak_rss_kib: u64,
}

/// Which rules the chain follows, and which the node can.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ProtocolRow {
    /// The protocol version in force.
    pub version: u64,
    /// Its first block.
    pub since: Height,
    /// The newest version that the node runs; below `version`, it has stopped following.
    pub supported: u64,
    /// What is voted and waits for validators.
    pub pending: Option<PendingUpgrade>,
}

/// How others reach a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reachability {
    /// Nobody has tried yet.
    #[default]
    Unknown,
    /// Others dialled it back.
    Direct,
    /// Behind a router: through a relay, and over its own connections.
    Relayed,
    /// Only over its own connections.
    Outbound,
}

/// How a router translates a node's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NatKind {
    /// Peers see the node's own address.
    None,
    /// All peers see the same port.
    Cone,
    /// Each peer sees another port.
    Symmetric,
}

/// Room on the disk of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DiskRow {
    /// `writable`, `low`, or `read-only`: then nothing new is written until there is room.
    pub state: String,
    /// Room left.
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// What a node does by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Duty {
    /// A voter's word on its sector in a period.
    Anchor,
    /// An oracle's word on its grid.
    Intensity,
    /// New keys for the host and its agents.
    Keys,
}

impl Duty {
    /// As a label.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Anchor => "anchor",
            Self::Intensity => "intensity",
            Self::Keys => "keys",
        }
    }
}

/// How far it has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DutyState {
    /// There is nothing to do now.
    Resting,
    /// It is to be done, or under way.
    Waiting,
    /// The ledger has it.
    Done,
    /// The account can't pay the fee.
    Unpaid,
    /// The ledger did not take it in so many tries.
    GivenUp,
}

/// A duty as it is shown.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DutyRow {
    pub duty: Duty,
    /// Of what: a sector's number, a zone, a generation of keys.
    pub subject: String,
    /// How far it has come.
    pub state: DutyState,
    /// When it was last done, as far as this node knows; Unix ms.
    pub last_done: Option<TimeMs>,
    /// When it is tried next, if that is known; Unix ms.
    pub next_at: Option<TimeMs>,
    /// What was done, or why nothing is to be done, in words.
    pub note: String,
}
