//! Time-limited leases that appoint cluster leads.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{ClusterId, NodeId};
use mesh30k_types::time::MeshTimeUs;
use serde::{Deserialize, Serialize};

use crate::fencing::FencingToken;

/// Duration of a lease (6 s). A renewal has 3 s to reach the lead. That takes two round trips, and
/// no fsync.
pub const LEASE_US: i64 = 6_000_000;
/// Interval between lease renewals (3 s).
pub const LEASE_RENEW_US: i64 = 3_000_000;
/// Maximum lease duration (one minute). A longer lease could leave a cluster without a working lead
/// for too long.
pub const MAX_LEASE_US: i64 = 60_000_000;
/// Delay between the end of a lease and the deputy's takeover. It allows for clock skew between the
/// cluster lead and the deputy.
pub const DEPUTY_MARGIN_US: i64 = 100_000;
/// A lease that starts further in the future than this was granted by a wrong clock.
const POSTDATED_US: i64 = 20_000_000;

/// A coordinator's proposal to appoint a cluster lead and its deputy.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize,
)]
pub struct LeaseGrant {
    pub cluster: ClusterId,
    pub lead: NodeId,
    /// The node that takes over when the lease ends. Must differ from `lead`.
    pub deputy: Option<NodeId>,
    /// Start of the lease (inclusive), in mesh time.
    pub from: MeshTimeUs,
    /// End of the lease (exclusive), in mesh time.
    pub until: MeshTimeUs,
    /// Fencing token of the preceding lease, or [`FencingToken::NONE`] for the first. The grant is
    /// rejected if another lease was committed in between (compare-and-swap).
    pub after: FencingToken,
}

/// A committed lease: a grant with the fencing token of its log entry.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, BorshSerialize, BorshDeserialize,
)]
pub struct Lease {
    pub cluster: ClusterId,
    pub lead: NodeId,
    /// The node that takes over when the lease ends.
    pub deputy: Option<NodeId>,
    /// Start of the lease (inclusive), in mesh time.
    pub from: MeshTimeUs,
    /// End of the lease (exclusive), in mesh time.
    pub until: MeshTimeUs,
    /// Position of the log entry that granted the lease.
    pub fencing: FencingToken,
}

/// The role in which a node acts under a lease.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Rank {
    Lead,
    /// The deputy. It acts from the end of the lease until it learns of a new lease.
    Deputy,
}

/// A node's authority to act for a cluster. The node attaches this value to its messages. If two
/// nodes claim the same cluster, the greater value wins.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
)]
pub struct Tenure {
    /// Fencing token of the lease.
    pub fencing: FencingToken,
    pub rank: Rank,
}

/// The reason why a lease grant, or a node's claim to be the cluster lead, was rejected.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    thiserror::Error,
)]
pub enum LeaseError {
    /// The fencing token is not that of the newest lease.
    #[error("cluster {cluster}: fencing token {found} is stale, the newest is {newest}")]
    Stale {
        cluster: ClusterId,
        found: FencingToken,
        newest: FencingToken,
    },
    /// Another node's lease has not yet expired.
    #[error("cluster {cluster}: node {lead} holds the lease for another {left_us} us")]
    Held {
        cluster: ClusterId,
        lead: NodeId,
        left_us: i64,
    },
    /// The duration is not positive or exceeds the limit, or the cluster lead is its own deputy.
    #[error(
        "cluster {cluster}: invalid lease of {span_us} us for lead {lead}; the duration must be 1 \
         to {limit_us} us and the deputy must be another node"
    )]
    Malformed {
        cluster: ClusterId,
        lead: NodeId,
        span_us: i64,
        /// The limit, [`MAX_LEASE_US`].
        limit_us: i64,
    },
    /// The node does not currently hold the lease that it claims.
    #[error("cluster {cluster}: node {node} does not currently hold lease {fencing}")]
    NotHolder {
        cluster: ClusterId,
        node: NodeId,
        fencing: FencingToken,
    },
    /// The lease table is full.
    #[error("cluster {cluster}: the lease table is full, limit is {limit}")]
    TooMany { cluster: ClusterId, limit: u32 },
}

impl LeaseGrant {
    pub(super) fn check(&self) -> Result<(), LeaseError> {
        let span_us = self.until.since_us(self.from);
        if span_us <= 0 || span_us > MAX_LEASE_US || self.deputy == Some(self.lead) {
            let cluster = self.cluster;
            let lead = self.lead;
            return Err(LeaseError::Malformed {
                cluster,
                lead,
                span_us,
                limit_us: MAX_LEASE_US,
            });
        }
        Ok(())
    }

    pub(super) const fn at(self, fencing: FencingToken) -> Lease {
        let Self {
            cluster,
            lead,
            deputy,
            from,
            until,
            ..
        } = self;
        Lease {
            cluster,
            lead,
            deputy,
            from,
            until,
            fencing,
        }
    }
}

impl Lease {
    /// Returns whether this lease keeps other nodes from becoming the lead at `now`. A postdated
    /// lease is void.
    pub(super) fn excludes_others(&self, now: MeshTimeUs) -> bool {
        now < self.until && self.from.since_us(now) <= POSTDATED_US
    }

    /// Returns the node that may act for the cluster at `now` under this lease, if any.
    ///
    /// This is the cluster lead until the lease ends. After a short margin, it is the deputy for
    /// one more lease duration.
    pub fn holder(&self, now: MeshTimeUs) -> Option<(NodeId, Tenure)> {
        if now < self.from {
            return None;
        }
        if now < self.until {
            return Some((
                self.lead,
                Tenure {
                    fencing: self.fencing,
                    rank: Rank::Lead,
                },
            ));
        }
        let takes_over = self.until.plus_us(DEPUTY_MARGIN_US);
        let ends = takes_over.plus_us(self.until.since_us(self.from));
        if now < takes_over || now >= ends {
            return None;
        }
        Some((
            self.deputy?,
            Tenure {
                fencing: self.fencing,
                rank: Rank::Deputy,
            },
        ))
    }

    /// Returns the next time after `now` at which [`Self::holder`] may change.
    pub fn next_change(&self, now: MeshTimeUs) -> Option<MeshTimeUs> {
        let takes_over = self.until.plus_us(DEPUTY_MARGIN_US);
        let ends = takes_over.plus_us(self.until.since_us(self.from));
        [self.from, self.until, takes_over, ends]
            .into_iter()
            .find(|instant| *instant > now)
    }
}
