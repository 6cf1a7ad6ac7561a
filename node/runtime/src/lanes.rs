//! Lane and gossip topic definitions, with the peer class that may use each lane. Rate limits are
//! in [`crate::access`].
//!
//! A mesh is updated one machine at a time, so the ledger, votes, membership and freezes must work
//! between adjacent minor releases. They use only the gossip topics and the lanes that are
//! [`Lane::stable`], whose messages never change. Every other lane carries one version: it connects
//! only nodes of the same minor release, and its messages may change with each.

use mesh30k_ledger::types::SectorId;
pub use mesh30k_p2p::Lane;
use mesh30k_p2p::PeerClass;

/// Raft votes and heartbeats of all groups.
pub const RAFT: Lane = Lane::RAFT.only_from(PeerClass::Member).stable();
/// Raft appends and snapshots of all groups.
pub const RAFT_APPEND: Lane = Lane::RAFT_APPEND.only_from(PeerClass::Member).stable();
/// Chain synchronisation: blocks, votes and snapshots.
pub const SYNC: Lane = Lane::SYNC.stable();
/// Transactions forwarded to the validators, and requests to sponsor a registration.
pub const TX: Lane = Lane::TX.stable();
/// Validators' block votes and complaints about the leader.
pub const VOTE: Lane = Lane::new("vote")
    .with_max_body_bytes(1 << 10)
    .only_from(PeerClass::Validator)
    .stable();
/// Event delivery from the orchestrator to the agents, including acknowledgements and clock
/// exchanges. Membership needs it too: it measures the links that heartbeats report, and a node of a
/// public network is not ready before that.
pub const EVENT: Lane = Lane::EVENT.only_from(PeerClass::Member).stable();
/// Heartbeats from host to cluster lead, and from cluster lead to coordinator.
pub const CONTROL: Lane = Lane::CONTROL.stable();
/// A private mesh's registry updates, from the coordinator to each member. They are the coordinator's
/// largest idle cost, and the envelope of [`CONTROL`] would be a fifth of it.
pub const REGISTRY: Lane = Lane::new("registry").only_from(PeerClass::Member).stable();
/// Challenges, reports of suspected conflicts, and conflict logs.
pub const CONFLICT: Lane = Lane::new("conflict")
    .with_max_body_bytes(1 << 20)
    .only_from(PeerClass::Member);
/// Encrypted agent checkpoints: up to 1 MiB of state, plus a log.
pub const CHECKPOINT: Lane = Lane::new("checkpoint")
    .bulk()
    .with_max_body_bytes(2 << 20)
    .only_from(PeerClass::Member);
/// Blob transfer and replication. A response carries up to 512 KiB of content and its Merkle proof.
/// Downloads send their reads as [`Lane::bulk`].
pub const BLOB: Lane = Lane::new("blob")
    .with_max_body_bytes(528 << 10)
    .with_max_request_bytes(64 << 10)
    .only_from(PeerClass::Member);
/// Heal commands and the hosts' results.
pub const HEAL: Lane = Lane::new("heal")
    .with_max_body_bytes(128 << 10)
    .with_max_request_bytes(1 << 10)
    .only_from(PeerClass::Member);
/// Task dispatch and receipts.
pub const TASK: Lane = Lane::TASK.only_from(PeerClass::Member);
/// Calls to language models, their streamed answers and their bills. A request carries up to 2 MiB
/// of input. A large one is sent as [`Lane::bulk`].
pub const MODEL: Lane = Lane::new("model")
    .with_max_body_bytes((2 << 20) + 1_024)
    .only_from(PeerClass::Member);
/// Tunnels for llama.cpp's RPC protocol, in a private mesh. Only their setup has a size limit.
pub const RPC: Lane = Lane::new("rpc")
    .bulk()
    .with_max_body_bytes(1 << 10)
    .only_from(PeerClass::Member);
/// Tunnels that each carry one request of `run --via` to a member's task API.
pub const VIA: Lane = Lane::new("via")
    .bulk()
    .with_max_body_bytes(8 << 10)
    .only_from(PeerClass::Member);
/// Tunnels into and out of the sandboxes of native jobs. The setup carries the command line of a
/// shell.
pub const JOB: Lane = Lane::new("job")
    .bulk()
    .with_max_body_bytes(32 << 10)
    .only_from(PeerClass::Member);
/// Dial-back requests that test a node's reachability.
pub const DIAL_BACK: Lane = Lane::new("dial-back").with_max_body_bytes(1 << 10).stable();
/// Applications to join a private mesh. It is the only lane that a peer without membership may use
/// there.
pub const ADMISSION: Lane = Lane::new("admission")
    .with_max_body_bytes(256 << 10)
    .with_max_request_bytes(4 << 10)
    .open_to_guests()
    .stable();

/// The lanes that carry tunnels instead of messages.
pub const TUNNELS: [Lane; 3] = [RPC, VIA, JOB];

/// All lanes.
pub const ALL: [Lane; 19] = [
    RAFT,
    RAFT_APPEND,
    SYNC,
    TX,
    VOTE,
    EVENT,
    CONTROL,
    REGISTRY,
    CONFLICT,
    CHECKPOINT,
    BLOB,
    HEAL,
    TASK,
    MODEL,
    RPC,
    VIA,
    JOB,
    DIAL_BACK,
    ADMISSION,
];

/// Certified blocks.
pub const TOPIC_BLOCK: &str = "block";
/// Evidence against validators.
pub const TOPIC_EVIDENCE: &str = "evidence";
/// Freezes and thaws.
pub const TOPIC_FREEZE: &str = "freeze";
/// Single signatures of freezes and thaws that several operators must sign.
pub const TOPIC_ORDER: &str = "order";
/// Sector summaries.
pub const TOPIC_SUMMARY: &str = "summary";

/// Prefix of all per-sector topics.
pub const TOPIC_SECTOR_PREFIX: &str = "sector/";

/// Returns the topic that carries one sector's registry deltas and leases.
pub fn topic_sector(sector: SectorId) -> String {
    format!("{TOPIC_SECTOR_PREFIX}{}", sector.0)
}
