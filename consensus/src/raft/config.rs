//! Configuration of a Raft group: timeouts, durability and log retention.

use openraft::{Config, SnapshotPolicy};

use crate::group::{GroupId, MemberId, StoreId};
use crate::raft::GroupError;

/// Heartbeat intervals and election timeouts of a group, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Interval between the leader's heartbeats. It must exceed 4/3 of the round-trip time to a
    /// majority: a heartbeat times out after 3/4 of the interval, and an idle leader without
    /// answers loses its lease and refuses proposals.
    pub heartbeat_ms: u64,
    /// A heartbeat is skipped if the follower responded to any request within this interval.
    pub heartbeat_min_ms: u64,
    /// Minimum election timeout, counted from the end of the leader's lease. It is also the timeout
    /// for vote requests, so elections fail if the round-trip time between members exceeds it.
    pub election_min_ms: u64,
    /// Maximum election timeout. The actual timeout is chosen randomly for each election. This is
    /// also the length of openraft's leader lease, and the timeout after which entries are resent.
    pub election_max_ms: u64,
}

impl Timing {
    /// Timing of the global group, and of the few sector groups of a private mesh. It allows round
    /// trips of 375 ms; the longest between data centres is 315 ms. An election starts 2 to 2.4 s
    /// after the last message from the leader: a 1.2 s lease plus a timeout of 0.8 to 1.2 s.
    pub const DEFAULT: Self = Self {
        heartbeat_ms: 500,
        heartbeat_min_ms: 100,
        election_min_ms: 800,
        election_max_ms: 1200,
    };

    /// Timing of public sector groups. A machine may host hundreds of them, so the intervals are
    /// long to keep the idle cost low. A new coordinator is still elected within 5 s. An election
    /// starts 3.5 to 4 s after the last message from the leader: a 2 s lease plus a timeout of 1.5
    /// to 2 s.
    pub const SECTOR: Self = Self {
        heartbeat_ms: 1000,
        heartbeat_min_ms: 300,
        election_min_ms: 1550,
        election_max_ms: 2000,
    };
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
    /// Heartbeat intervals and election timeouts.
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
        let timing = Timing::SECTOR;
        let durability = Durability::Unsynced;
        Self {
            id,
            me,
            store_id,
            timing,
            durability,
            retention: Retention::DEFAULT,
        }
    }

    /// Builds and validates the openraft configuration.
    pub(crate) fn openraft(&self) -> Result<Config, GroupError> {
        let config = Config {
            cluster_name: self.id.to_string(),
            heartbeat_interval: self.timing.heartbeat_ms,
            heartbeat_min_interval: Some(self.timing.heartbeat_min_ms),
            election_timeout_min: self.timing.election_min_ms,
            election_timeout_max: self.timing.election_max_ms,
            enable_pre_vote: Some(true),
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
            // Send a snapshot only to members that are too far behind to catch up from the retained
            // log.
            replication_lag_threshold: self
                .retention
                .snapshot_every
                .saturating_add(self.retention.keep)
                .saturating_mul(4),
            max_payload_entries: 256,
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
    fn presets_are_valid_and_tolerate_skipped_heartbeats() {
        for timing in [Timing::DEFAULT, Timing::SECTOR] {
            let mut group = GroupConfig::global(0, 0, 1, StoreId([0; 32]));
            group.timing = timing;
            let config = group.openraft().unwrap();
            assert_eq!(config.enable_pre_vote, Some(true));
            assert_eq!(config.enable_leader_restore, Some(false));
            let tick = timing.heartbeat_ms * 13 / 64;
            assert!(timing.heartbeat_ms + timing.heartbeat_min_ms + tick < timing.election_min_ms);
        }
        let mut wrong = GroupConfig::sector(GroupId::sector(0, 0, 0), 1, StoreId([0; 32]));
        wrong.timing.election_min_ms = 100;
        assert!(matches!(wrong.openraft(), Err(GroupError::Config { .. })));
    }
}
