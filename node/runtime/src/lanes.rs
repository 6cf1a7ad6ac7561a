//! Names of lanes and gossip topics, in one place, and for whom lanes are; [`crate::access`] has the rest.

use mesh30k_ledger::types::SectorId;
pub use mesh30k_p2p::Lane;
use mesh30k_p2p::Standing;

/// Raft votes, heartbeats and snapshots of all groups.
pub const RAFT: Lane = Lane::RAFT.only_from(Standing::Member);
/// Raft appends of all groups.
pub const RAFT_APPEND: Lane = Lane::RAFT_APPEND.only_from(Standing::Member);
/// Blocks, votes asked for, snapshots.
pub const SYNC: Lane = Lane::SYNC;
/// Transactions on their way to the validators, and registrations to be sponsored.
pub const TX: Lane = Lane::TX;
/// Validators' votes on blocks, and their complaints of a leader.
pub const VOTE: Lane = Lane::new("vote").with_max_body_bytes(1 << 10).only_from(Standing::Validator);
/// Events down the tree, acks up, clock exchanges.
pub const EVENT: Lane = Lane::EVENT.only_from(Standing::Member);
/// Heartbeats: host to lead, lead to coordinator.
pub const CONTROL: Lane = Lane::CONTROL;
/// Probes with known answers, suspicions, and the conflict logs.
pub const CONFLICT: Lane = Lane::new("conflict").with_max_body_bytes(1 << 20).only_from(Standing::Member);
/// Sealed checkpoints of agents: a state of 1 MiB and a log.
pub const CHECKPOINT: Lane = Lane::new("checkpoint").with_max_body_bytes(2 << 20).only_from(Standing::Member);
/// Orders to heal, and what a host did.
pub const HEAL: Lane =
    Lane::new("heal").with_max_body_bytes(128 << 10).with_max_request_bytes(1 << 10).only_from(Standing::Member);
/// Task dispatch and receipts.
pub const TASK: Lane = Lane::TASK.only_from(Standing::Member);
/// Can this node be dialled?
pub const DIAL_BACK: Lane = Lane::new("dial-back").with_max_body_bytes(1 << 10);

/// Certified blocks.
pub const TOPIC_BLOCK: &str = "block";
/// Evidence against validators.
pub const TOPIC_EVIDENCE: &str = "evidence";
/// Freezes and thaws.
pub const TOPIC_FREEZE: &str = "freeze";
/// Sector summaries.
pub const TOPIC_SUMMARY: &str = "summary";

/// What the topics of all sectors begin with.
pub const TOPIC_SECTOR_PREFIX: &str = "sector/";

/// Registry deltas and leases of one sector.
#[must_use]
pub fn topic_sector(sector: SectorId) -> String {
    format!("{TOPIC_SECTOR_PREFIX}{}", sector.0)
}
