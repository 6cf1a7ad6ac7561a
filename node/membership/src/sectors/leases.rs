//! The cluster leases that this node knows, published for lock-free reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};
use mesh30k_membership_core::lead::{Lease, LeaseError, LeaseTable, Tenure};
use mesh30k_types::time::TimeUs;

/// The leases of all known sectors. Reading them never blocks.
#[derive(Default)]
pub struct Leases {
    tables: ArcSwap<BTreeMap<SectorId, LeaseTable>>,
}

impl Leases {
    /// Returns the lead of a cluster at `now`.
    pub fn lead_of(&self, cluster: ClusterId, now: TimeUs) -> Option<(NodeId, Tenure)> {
        self.tables
            .load()
            .get(&cluster.sector)?
            .holder(cluster, now)
    }

    /// Returns the latest known lease of a cluster.
    pub fn lease_of(&self, cluster: ClusterId) -> Option<Lease> {
        self.tables
            .load()
            .get(&cluster.sector)?
            .get(cluster)
            .copied()
    }

    /// Returns the clusters that `node` leads at `now`.
    pub fn led_by(&self, node: NodeId, now: TimeUs) -> BTreeMap<ClusterId, Tenure> {
        self.tables
            .load()
            .values()
            .flat_map(|leases| leases.held_by(node, now))
            .collect()
    }

    /// Checks that `node` leads `cluster` under `tenure` at `now`.
    ///
    /// # Errors
    /// Returns [`LeaseError`] if the tenure is stale or not currently held.
    pub fn check_tenure(
        &self,
        cluster: ClusterId,
        node: NodeId,
        tenure: Tenure,
        now: TimeUs,
    ) -> Result<(), LeaseError> {
        self.tables
            .load()
            .get(&cluster.sector)
            .unwrap_or(&LeaseTable::new())
            .check(cluster, node, tenure, now)
    }

    /// Replaces or removes a sector's leases. Calls must not overlap, which the lock on the
    /// replicas ensures.
    pub(super) fn publish(&self, sector: SectorId, table: Option<&LeaseTable>) {
        let mut tables = (**self.tables.load()).clone();
        let old = tables.remove(&sector);
        if let Some(table) = table {
            if tracing::enabled!(tracing::Level::DEBUG) {
                log_changes(old.as_ref(), table);
            }
            tables.insert(sector, table.clone());
        }
        self.tables.store(Arc::new(tables));
    }
}

/// Logs each new lead or deputy. Renewals are not logged.
fn log_changes(old: Option<&LeaseTable>, new: &LeaseTable) {
    for lease in new.iter() {
        let before = old.and_then(|table| table.get(lease.cluster));
        if before.is_none_or(|before| before.lead != lease.lead || before.deputy != lease.deputy) {
            tracing::debug!(
                cluster = %lease.cluster,
                lead = %lease.lead,
                deputy = lease.deputy.map(|node| node.0),
                previous_lead = before.map(|before| before.lead.0),
                fencing = %lease.fencing,
                "cluster lease changed"
            );
        }
    }
}
