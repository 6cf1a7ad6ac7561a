//! `GET /v1/status`: a node's state and its duties.

use mesh30k_ledger::features::upgrades::PendingUpgrade;
use mesh30k_ledger::types::{Hash, Height, MemberName, NetworkKind, NodeId, SectorId, TimeMs};
use mesh30k_membership_core::conflict::ConflictCounts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::diagnosis::Finding;
use crate::freezes::FreezeRow;
use crate::health::HealthReport;
use crate::report::SliSet;
use crate::verdict::Verdict;

/// Response of `GET /v1/status`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// Software version.
    pub version: String,
    /// Chain id.
    pub chain: String,
    /// Genesis hash.
    pub genesis: Hash,
    /// Whether the network is public or a private mesh.
    #[serde(default)]
    pub kind: NetworkKind,
    /// What one party can do alone on a public test network. Empty after the handover, and on any
    /// other network.
    #[serde(default)]
    pub one_party: Vec<SolePower>,
    /// This node's name in a private mesh.
    pub name: Option<MemberName>,
    /// The members of a private mesh that must stay online now, or the mesh stops.
    #[serde(default)]
    pub must_stay: Vec<MemberName>,
    /// This node's id on the ledger. Absent until the node is registered.
    pub node: Option<NodeId>,
    /// Reason why the last registration attempt failed. Absent once the node is registered.
    pub registration_failure: Option<String>,
    /// The node's libp2p peer id.
    pub peer_id: String,
    /// `validator`, `hub` or `ordinary`. Any other node, such as an unregistered one or a member of
    /// a private mesh that does not validate, is an `observer`.
    pub role: String,
    /// The hubs that an ordinary node is connected to, best first.
    #[serde(default)]
    pub hubs: Vec<NodeId>,
    /// Traffic and disk growth. Absent until the node has been in sync for a minute.
    pub usage: Option<MonthlyUsage>,
    /// Age at which this node prunes a block, in ms. Absent if it keeps all blocks.
    pub retention_ms: Option<u64>,
    /// Number of connected peers.
    pub peers: usize,
    /// The versions that the registered nodes with a connection to this one announce, most common
    /// first. At most 8.
    #[serde(default)]
    pub peer_versions: Vec<VersionRow>,
    /// The node's reachability, as measured by other nodes.
    #[serde(default)]
    pub reachability: Reachability,
    /// Every address at which this node may be dialled, widest scope first.
    #[serde(default)]
    pub addresses: Vec<AddressRow>,
    /// NAT type, once detected.
    pub nat: Option<NatKind>,
    /// The paths of this node's current connections.
    #[serde(default)]
    pub paths: Paths,
    /// Height of the last certified block that this node has executed.
    pub final_height: Height,
    /// Block time of the block at `final_height`.
    pub final_time: TimeMs,
    /// Current time on the node's clock, which follows mesh time in a private mesh.
    pub clock: TimeMs,
    /// Mesh time minus `clock`, in ms. It is 0 until the node has measured mesh time.
    #[serde(default)]
    pub mesh_offset_ms: i64,
    /// Height of the last block ordered by the validators, as far as this node knows.
    pub ordered_height: Height,
    /// Leader of the validators' Raft group, if known.
    pub leader: Option<NodeId>,
    /// Reason why the chain is halted, if it is.
    pub halted: Option<String>,
    #[serde(default)]
    pub protocol: ProtocolRow,
    /// Disk space and write state of the data directory.
    pub disk: DiskRow,
    /// Number of transactions in this node's mempool.
    pub mempool: usize,
    /// Number of agents that this node hosts.
    pub hosted_agents: usize,
    /// Operating mode, detected failures, and the first 16 circuit breakers that are not closed.
    #[serde(default)]
    pub health: HealthReport,
    /// Conflict counts for the whole mesh, as last reported by the coordinators.
    #[serde(default)]
    pub conflicts: ConflictCounts,
    /// The node's duties and when each last completed.
    pub duties: Vec<DutyRow>,
    /// SLIs of this node's own sectors over the last 24 hours. Up to 30 seconds old.
    #[serde(default)]
    pub slis: SliSet,
    /// Description of the simulated network delays on a testnet node. Empty if the node adds no
    /// delays.
    pub replay: String,
    /// The node's health, which summarises `alerts`. Only a node of release 0.1 sends none.
    #[serde(default)]
    pub verdict: Option<Verdict>,
    /// The nodes that this node knows to be offline, at most 256. A volunteer among them raises no
    /// alert.
    #[serde(default)]
    pub offline: Vec<NodeId>,
    /// Active alerts with suggested actions, most severe first. Empty if the node is healthy.
    #[serde(default)]
    pub alerts: Vec<Finding>,
    /// Reasons why the node is not ready. Empty if it is ready.
    pub not_ready: Vec<String>,
    /// Problems that do not affect readiness, such as hosts that are down. One sentence each.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Active freezes.
    #[serde(default)]
    pub freezes: Vec<FreezeRow>,
    /// Validators and sector voters that this node knows to misbehave.
    #[serde(default)]
    pub offenders: Vec<OffenderRow>,
    /// Peak resident memory in KiB, or null if the system does not report it.
    pub peak_rss_kib: Option<u64>,
}

/// The peers that run one version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VersionRow {
    pub version: String,
    /// False if this node refuses them, because their version is too far from its own.
    /// Tasks, agents, models and files also need the same minor release.
    pub is_compatible: bool,
    pub count: usize,
    /// The first 8 of them.
    pub nodes: Vec<NodeId>,
}

impl Status {
    /// Returns the node's verdict, or computes it if the node sent none.
    pub fn verdict(&self) -> Verdict {
        self.verdict.clone().unwrap_or_else(|| Verdict::of(self))
    }

    /// Returns the time on the validators' clocks, as far as the node knows it.
    pub const fn mesh_time(&self) -> TimeMs {
        TimeMs(self.clock.0.saturating_add_signed(self.mesh_offset_ms))
    }

    /// Says that one party runs the network, and what that means. Returns `None` if
    /// [`Self::one_party`] is empty.
    pub fn one_party_label(&self) -> Option<String> {
        let powers: Vec<&str> = self
            .one_party
            .iter()
            .map(|power| power.describe())
            .collect();
        (!powers.is_empty()).then(|| format!("run by one party: {}", powers.join(", ")))
    }
}

/// A power that the ledger gives to a single key, account or node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SolePower {
    /// One operator's signature is enough.
    Operator,
    /// The account of a genesis operator reaches the quorum, or has half of the voting power.
    Votes,
    /// There is only one validator.
    Validator,
}

impl SolePower {
    const fn describe(self) -> &'static str {
        match self {
            Self::Operator => "one key can freeze the network",
            Self::Votes => "the founder alone can pass a vote",
            Self::Validator => "one node makes all blocks",
        }
    }
}

/// Which peers a node is connected to directly, and which through a relay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Paths {
    /// Number of peers that are connected only through a relay.
    pub relayed_peers: usize,
    /// The members of a private mesh that have a direct connection.
    pub direct_members: Vec<MemberName>,
    /// The members of a private mesh that are connected only through a relay.
    pub relayed_members: Vec<MemberName>,
}

/// A node's use of the network and the disk, projected to 30 days from its last hour in sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MonthlyUsage {
    /// Bytes sent to and received from other nodes, without TCP/IP headers.
    pub traffic_bytes: u64,
    /// Growth of the stored blocks after pruning and before compression, in bytes.
    pub disk_growth_bytes: u64,
}

/// The ledger's record of a node that is a hub or has volunteered to be one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HubStatus {
    /// Whether the node volunteers. A validator, or a hub that has withdrawn, can hold seats
    /// without volunteering.
    pub is_volunteer: bool,
    /// Number of sectors in which the node is a voter. The node is a hub if this is above 0.
    pub seats: u32,
    /// The conditions that the volunteer must still meet to take a seat from a validator. Demotion
    /// is not reported.
    pub unmet: Vec<HubCondition>,
}

/// A condition for a volunteer to take a seat from a validator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum HubCondition {
    /// A validator has dialled the node directly.
    Reachable,
    /// The ledger does not list the node as offline.
    Online,
    /// Reviewers have attested the region of the node's account.
    AttestedRegion,
    /// The node has been online for three days, or hosts no agents.
    Proven,
}

/// A validator or sector voter that misbehaves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OffenderRow {
    pub node: NodeId,
    /// The sector in whose Raft group the node misbehaves. Absent for a validator.
    pub sector: Option<SectorId>,
    /// `stalled`, `censored`, `invalid-entry`, `unproven-term`, `invalid-membership`,
    /// `invalid-frame`, `jailed`, `equivocation`, `split-order` or `clock`.
    pub kind: String,
    /// What the node did, as a phrase without a subject.
    pub description: String,
    /// Number of offences, including this one.
    pub count: u32,
    /// The node may not lead until this time, in Unix milliseconds. Absent if it is not suspended.
    pub suspended_until: Option<TimeMs>,
    /// A summary of the evidence. `GET /v1/evidence` has the signed messages.
    pub evidence: String,
}

/// An address at which a node may be dialled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddressRow {
    /// The multiaddress, without a `/p2p/` suffix.
    pub address: String,
    /// From where the address can be reached.
    pub scope: AddressScope,
}

/// From where an address can be reached. A wider scope compares as greater.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum AddressScope {
    /// Only from the same machine.
    Machine,
    /// From the local network.
    Lan,
    /// From a virtual private network.
    Vpn,
    /// From the internet, unless a firewall blocks the port.
    Internet,
}

/// The chain's protocol version and the versions that the node supports.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ProtocolRow {
    /// The active protocol version.
    pub version: u64,
    /// Height at which that version took effect.
    pub since: Height,
    /// The newest version that the node supports. If this is below `version`, the node has stopped
    /// following the chain.
    pub supported: u64,
    /// An approved upgrade that is waiting for validators to signal support.
    pub pending: Option<PendingUpgrade>,
}

/// How other nodes can reach a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Reachability {
    /// Not tested yet.
    #[default]
    Unknown,
    /// Publicly reachable: other nodes have dialled this node successfully.
    Direct,
    /// Behind NAT: reachable through a relay and over its outbound connections.
    Relayed,
    /// Reachable only over its outbound connections.
    Outbound,
}

/// The type of NAT in front of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NatKind {
    /// No NAT: peers see the node's own address.
    None,
    /// Cone NAT: all peers see the same external port.
    Cone,
    /// Symmetric NAT: each peer sees a different external port.
    Symmetric,
}

/// A node's disk space.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct DiskRow {
    /// `writable`, `low` or `read-only`. A read-only node writes nothing new until space is freed.
    pub state: String,
    /// Free space, in bytes.
    pub free_bytes: u64,
    pub total_bytes: u64,
    /// The free space that blobs may not use (`node.disk_resume_mib`), in bytes.
    #[serde(default)]
    pub reserve_bytes: u64,
    /// Whether this is an archive node, which downloads and keeps every block of a public network.
    #[serde(default)]
    pub is_archive: bool,
}

/// A kind of duty. Each duty submits transactions to the ledger automatically.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Duty {
    /// Attestation of a sector's state. Each of the sector's Raft voters submits one per period.
    Attestation,
    /// An oracle's report of its grid's carbon intensity.
    Intensity,
    /// An oracle's emergency signal after a disaster alert.
    Emergency,
    /// Rotation of the node's host key and its agents' keys.
    Keys,
    /// A sector voter's report on a canary.
    Canary,
    /// A validator's report that a sector has lost its quorum.
    LostSector,
}

impl Duty {
    /// Returns the name used as a metric label.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Attestation => "attestation",
            Self::Intensity => "intensity",
            Self::Emergency => "emergency",
            Self::Keys => "keys",
            Self::Canary => "canary",
            Self::LostSector => "lost_sector",
        }
    }
}

/// The state of a duty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DutyState {
    /// There is currently nothing to do.
    Idle,
    /// Pending or in progress.
    Pending,
    /// Recorded on the ledger.
    Done,
    /// The account cannot pay the fee.
    Unpaid,
    /// Abandoned after the maximum number of attempts.
    Abandoned,
}

/// The status of one duty.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DutyRow {
    pub duty: Duty,
    /// The duty's subject: a sector, a grid zone or a key generation.
    pub subject: String,
    /// The duty's state.
    pub state: DutyState,
    /// Time of the last completion known to this node, in Unix milliseconds.
    pub last_done: Option<TimeMs>,
    /// Time of the next attempt, if known, in Unix milliseconds.
    pub next_at: Option<TimeMs>,
    /// Human-readable description of the last action, or of why the duty is idle.
    pub note: String,
}
