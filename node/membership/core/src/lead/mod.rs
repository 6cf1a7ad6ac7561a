//! Sector coordination: the replicated state of a sector and the leases of its cluster leads.
//!
//! Each sector has a Raft group, and the group's leader is the sector's *coordinator*. The log
//! ([`SectorEntry`]) holds heartbeat batches, lease grants and conflicts.
//!
//! - [`SectorState`] is the deterministic state machine that every voter builds from the log.
//! - [`SectorCoordinator`] runs at the leader. It proposes entries and publishes summaries and
//!   deltas ([`SectorDelta`]) for nodes outside the group. The members of a private mesh get a
//!   [`MemberUpdate`] instead, which leaves out routine heartbeats.
//! - [`LeaseManager`] selects a lead and a deputy for each cluster, and [`LeaseTable`] holds the
//!   committed [`Lease`]s.
//! - [`SectorFeed`] is the part of the state that an ordinary node polls from the hub that
//!   [`HubRotation`] selects. [`ConfirmedFeed`] holds the leases and the quarantine that a second
//!   voter has confirmed.
//! - [`PeriodDigests`] records a digest of the registry at the end of each period, which voters
//!   attest on the ledger.
//!
//! Leases of different leads for one cluster never overlap. Each lease carries a fencing token
//! ([`FencingToken`](crate::fencing::FencingToken)), so receivers can reject a cluster lead that
//! has been replaced. If a lease expires without renewal, the deputy takes over for one more lease
//! duration.

mod confirmed_feed;
mod coordinator;
mod delta;
mod entry;
mod feed;
mod hub_rotation;
mod lease;
mod lease_manager;
mod member_updates;
mod offline_log;
mod period_digests;
mod state;
mod table;
#[cfg(test)]
mod tests;

pub use confirmed_feed::ConfirmedFeed;
pub use coordinator::{
    ALIVE_EVERY_US, ASK_FULL_GAP_US, CoordinatorAction, DELTA_EVERY_US, SUMMARY_EVERY_US,
    SectorCoordinator, summary_period_us,
};
pub use delta::{MAX_SECTOR_DELTA_BYTES, SectorDelta};
pub use entry::{MAX_SECTOR_ENTRY_BYTES, SectorEffect, SectorEntry};
pub use feed::{FeedCursor, SectorFeed, SectorNews};
pub use hub_rotation::{FeedProgress, HubRotation};
pub use lease::{
    DEPUTY_MARGIN_US, LEASE_RENEW_US, LEASE_US, Lease, LeaseError, LeaseGrant, MAX_LEASE_US, Rank,
    Tenure,
};
pub use lease_manager::{CANDIDATE_SILENT_AFTER_US, LEAD_SILENT_AFTER_US, LeaseManager};
pub use member_updates::MemberUpdate;
pub use offline_log::{OfflineChanges, OfflineLog};
pub use period_digests::{
    DIGESTS_KEPT, PeriodDigest, PeriodDigestError, PeriodDigests, end_of_period, registry_root,
};
pub use state::{MAX_SECTOR_SNAPSHOT_BYTES, SectorState, SectorStateError};
pub use table::{LeaseTable, MAX_LEASES};
