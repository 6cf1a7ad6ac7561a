//! Configuration of a Raft group: timeouts, durability and log retention.

use std::time::Duration;

use openraft::{Config, SnapshotPolicy};

use crate::group::{GroupId, MemberId, StoreId};
use crate::raft::GroupError;

/// Maximum number of entries in one append.
const ENTRIES_PER_APPEND: u64 = 256;

/// The heartbeat interval and the election timeout of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Interval between the leader's heartbeats. It is also their timeout, so it must exceed
    /// the round trip to a majority. Otherwise an idle leader loses its lease and refuses
    /// proposals.
    pub heartbeat_ms: u64,
    /// Time for which a member waits for a silent leader, or for the result of an election. It is
    /// also the leader's lease, and the timeout of votes and appends. It must exceed a round trip
    /// and two fsyncs, because a write may have to wait for an fsync that is already running.
    pub election_timeout_ms: u64,
}

impl Timing {
    /// The timing of all groups. It allows a round trip of 600 ms together with an fsync of 1 s.
    pub const DEFAULT: Self = Self {
        heartbeat_ms: 1_000,
        election_timeout_ms: 3_000,
    };

    pub(crate) const fn election_timeout(self) -> Duration {
        Duration::from_millis(self.election_timeout_ms)
    }
}

/// Determines whether a log append is acknowledged before or after fsync. Votes are always synced
/// before they are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Acknowledge after fsync. Acknowledged entries survive even if all members lose power.
    Synced,
    /// Acknowledge immediately. A process crash loses nothing, but a power loss may lose the last
    /// half second of entries. The leader resends lost entries. Until then, the affected member
    /// counts against the group's fault tolerance.
    Unsynced,
}

/// Snapshot and log compaction policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Number of entries between snapshots.
    pub snapshot_every: u64,
    /// Number of entries retained before the last snapshot, so that a briefly disconnected member
    /// can catch up from the log.
    pub keep: u64,
    /// Number of entries purged per batch.
    pub purge_batch: u64,
}

impl Retention {
    /// The default policy for all groups.
    pub const DEFAULT: Self = Self {
        snapshot_every: 1024,
        keep: 256,
        purge_batch: 512,
    };
}

/// The configuration of one Raft group on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupConfig {
    pub id: GroupId,
    /// This node's member id.
    pub me: MemberId,
    /// The id of this node's data directory, sent with every request and response.
    pub store_id: StoreId,
    pub timing: Timing,
    /// Whether appends wait for fsync.
    pub durability: Durability,
    /// Snapshot and log compaction policy.
    pub retention: Retention,
}

impl GroupConfig {
    /// Returns the preset for the global group of an epoch and generation.
    pub const fn global(epoch: u32, generation: u32, me: MemberId, store_id: StoreId) -> Self {
        let id = GroupId::global(epoch, generation);
        Self {
            id,
            me,
            store_id,
            timing: Timing::DEFAULT,
            durability: Durability::Synced,
            retention: Retention::DEFAULT,
        }
    }

    /// Returns the preset for a sector group.
    pub const fn sector(id: GroupId, me: MemberId, store_id: StoreId) -> Self {
        Self {
            id,
            me,
            store_id,
            timing: Timing::DEFAULT,
            durability: Durability::Unsynced,
            retention: Retention::DEFAULT,
        }
    }

    /// Builds and validates the openraft configuration.
    pub(crate) fn openraft(&self) -> Result<Config, GroupError> {
        let config = Config {
            cluster_name: self.id.to_string(),
            heartbeat_interval: self.timing.heartbeat_ms,
            // A follower that has just acknowledged an append needs no heartbeat.
            heartbeat_min_interval: Some(self.timing.heartbeat_ms / 2),
            // `ElectionTimer` starts the elections. openraft still uses the minimum as the timeout
            // of a vote request and the maximum as the lease, and requires them to differ.
            enable_elect: false,
            election_timeout_min: self.timing.election_timeout_ms.saturating_sub(1),
            election_timeout_max: self.timing.election_timeout_ms,
            // A restarted leader must not resume leading its old term. It may have lost entries
            // that it already replicated, and it does not know the commit index. It could therefore
            // propose a second block at the same height and be slashed.
            enable_leader_restore: Some(false),
            // Resend entries that a member lost through a power loss or disk failure. Otherwise it
            // could never catch up with this leader. Even synced entries are lost if the
            // write-ahead log is truncated.
            allow_log_reversion: Some(true),
            // A snapshot is sent as a single frame, so the timeout must be long enough for an
            // intercontinental transfer. A lost frame is resent.
            install_snapshot_timeout: 20_000,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.retention.snapshot_every),
            max_in_snapshot_log_to_keep: self.retention.keep,
            purge_batch_size: self.retention.purge_batch,
            // `add_learner` returns once the learner has the entry that adds it, and lacks at most
            // one append.
            replication_lag_threshold: ENTRIES_PER_APPEND,
            max_payload_entries: ENTRIES_PER_APPEND,
            max_append_entries: Some(256),
            api_channel_size: Some(1024),
            notification_channel_size: Some(4096),
            state_machine_channel_size: Some(64),
            ..Config::default()
        };
        config.validate().map_err(|e| GroupError::Config {
            group: self.id,
            reason: e.to_string(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn election_timeout_must_exceed_heartbeat_interval() {
        let mut group = GroupConfig::global(0, 0, 1, StoreId([0; 8]));
        assert_eq!(group.openraft().unwrap().enable_leader_restore, Some(false));

        group.timing.election_timeout_ms = group.timing.heartbeat_ms;
        assert!(matches!(group.openraft(), Err(GroupError::Config { .. })));
    }
}
