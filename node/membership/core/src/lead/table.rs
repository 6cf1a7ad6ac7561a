//! Lease table, kept by a sector's voters and by every node that follows the sector.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{ClusterId, NodeId};
use mesh30k_types::time::MeshTimeUs;

use super::{Lease, LeaseError, LeaseGrant, Rank, Tenure};
use crate::fencing::FencingToken;

/// Maximum number of clusters in the table. The limit is large enough for all clusters of a mesh.
pub const MAX_LEASES: usize = 4_096;

/// The newest lease of each cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseTable {
    leases: BTreeMap<ClusterId, Lease>,
}

impl LeaseTable {
    pub const fn new() -> Self {
        Self {
            leases: BTreeMap::new(),
        }
    }

    /// Applies a grant that the Raft group committed at `position`. The result depends only on
    /// earlier entries, so all voters agree.
    ///
    /// # Errors
    /// Returns a [`LeaseError`] and leaves the table unchanged if the grant is rejected.
    pub fn grant(
        &mut self,
        position: FencingToken,
        grant: LeaseGrant,
    ) -> Result<Lease, LeaseError> {
        grant.check()?;

        // A grant is a compare-and-swap on the cluster's newest fencing token.
        let cluster = grant.cluster;
        let old = self.leases.get(&cluster);
        let newest = old.map_or(FencingToken::NONE, |lease| lease.fencing);
        if grant.after != newest || position <= newest {
            return Err(LeaseError::Stale {
                cluster,
                found: grant.after,
                newest,
            });
        }

        if let Some(old) =
            old.filter(|old| old.lead != grant.lead && old.excludes_others(grant.from))
        {
            let left_us = old.until.since_us(grant.from);
            return Err(LeaseError::Held {
                cluster,
                lead: old.lead,
                left_us,
            });
        }

        let lease = grant.at(position);
        self.insert(lease)?;
        Ok(lease)
    }

    /// Stores an already committed lease, taken from a sector delta or a snapshot. Returns `true`
    /// if it is new.
    ///
    /// # Errors
    /// Returns [`LeaseError::Stale`] if a newer lease is known, or [`LeaseError::TooMany`] if the
    /// table is full.
    pub fn follow(&mut self, lease: Lease) -> Result<bool, LeaseError> {
        let newest = self.fencing(lease.cluster);
        if lease.fencing < newest {
            return Err(LeaseError::Stale {
                cluster: lease.cluster,
                found: lease.fencing,
                newest,
            });
        }
        if lease.fencing == newest {
            return Ok(false);
        }
        self.insert(lease)?;
        Ok(true)
    }

    /// Checks that `node` may act for `cluster` under `tenure` at `now`.
    ///
    /// An old fencing token is rejected, unless the newer lease is a renewal for the same node. An
    /// unknown newer token cannot be verified, but this table may be out of date. It is accepted
    /// from the lead of the newest known lease, and from its deputy once that lease has ended. Any
    /// other node must wait until the table has its lease.
    ///
    /// # Errors
    /// Returns [`LeaseError::Stale`] with the newer token, or [`LeaseError::NotHolder`].
    pub fn check(
        &self,
        cluster: ClusterId,
        node: NodeId,
        tenure: Tenure,
        now: MeshTimeUs,
    ) -> Result<(), LeaseError> {
        let not_holder = LeaseError::NotHolder {
            cluster,
            node,
            fencing: tenure.fencing,
        };
        let lease = self.leases.get(&cluster).ok_or(not_holder)?;
        let holder = lease.holder(now);

        if tenure.fencing < lease.fencing {
            // Other nodes may see a renewal before the holder does, so the holder's messages can
            // still carry the previous token. Accept them from the current lead, but never from a
            // replaced one.
            let renewed = tenure.rank == Rank::Lead
                && holder.is_some_and(|(lead, held)| lead == node && held.rank == Rank::Lead);
            let stale = LeaseError::Stale {
                cluster,
                found: tenure.fencing,
                newest: lease.fencing,
            };
            return if renewed { Ok(()) } else { Err(stale) };
        }

        let is_excluded =
            holder.is_some_and(|(lead, held)| lead != node && held.rank == Rank::Lead);
        let is_named = lease.lead == node || lease.deputy == Some(node);
        let holds = (tenure.fencing > lease.fencing && is_named && !is_excluded)
            || holder == Some((node, tenure));
        if holds { Ok(()) } else { Err(not_holder) }
    }

    /// Returns the node that may act for `cluster` at `now`.
    pub fn holder(&self, cluster: ClusterId, now: MeshTimeUs) -> Option<(NodeId, Tenure)> {
        self.leases.get(&cluster)?.holder(now)
    }

    /// Returns the clusters for which `node` may act at `now`.
    pub fn held_by(
        &self,
        node: NodeId,
        now: MeshTimeUs,
    ) -> impl Iterator<Item = (ClusterId, Tenure)> {
        let held = self
            .leases
            .values()
            .filter_map(move |lease| Some((lease.cluster, lease.holder(now)?)));
        held.filter(move |(_, (holder, _))| *holder == node)
            .map(|(cluster, (_, tenure))| (cluster, tenure))
    }

    /// Returns the newest lease of `cluster`.
    pub fn get(&self, cluster: ClusterId) -> Option<&Lease> {
        self.leases.get(&cluster)
    }

    /// Iterates over all leases, sorted by cluster.
    pub fn iter(&self) -> impl Iterator<Item = &Lease> {
        self.leases.values()
    }

    /// Returns the newest fencing token of `cluster`.
    pub fn fencing(&self, cluster: ClusterId) -> FencingToken {
        self.leases
            .get(&cluster)
            .map_or(FencingToken::NONE, |lease| lease.fencing)
    }

    /// Returns the next time at which any cluster's lease holder changes, assuming that no lease is
    /// renewed.
    pub fn next_change(&self, now: MeshTimeUs) -> Option<MeshTimeUs> {
        self.leases
            .values()
            .filter_map(|lease| lease.next_change(now))
            .min()
    }

    /// Stores `lease` regardless of its fencing token.
    pub(super) fn insert(&mut self, lease: Lease) -> Result<(), LeaseError> {
        if self.leases.len() >= MAX_LEASES && !self.leases.contains_key(&lease.cluster) {
            let limit = u32::try_from(MAX_LEASES).unwrap_or(u32::MAX);
            return Err(LeaseError::TooMany {
                cluster: lease.cluster,
                limit,
            });
        }
        self.leases.insert(lease.cluster, lease);
        Ok(())
    }
}
