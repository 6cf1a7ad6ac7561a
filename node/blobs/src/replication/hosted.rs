//! The replicas that this node stores for other owners.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_runtime::{clock, private_file, supervise};
use mesh30k_types::blob::BlobRef;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::blocking::on_pool;
use crate::error::BlobError;
use crate::store::BlobLease;
use crate::ticket::Ticket;
use crate::transfer::Transfer;
use crate::wire::{ReplicaOrder, ReplicaStatus};

/// A replica whose owner has not asked about it for this long becomes evictable.
pub(super) const REPLICA_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
/// A renewal is written to disk only if it extends the replica by this much.
const RENEWAL_MS_MIN: u64 = 86_400_000;
const REPLICAS_MAX: usize = 1_024;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Replica {
    pub(crate) owner: NodeId,
    pub(crate) blob: BlobRef,
    /// The owner's ticket for all nodes, if the blob is public.
    pub(crate) public: Option<Ticket>,
    quota_bytes: u64,
    expires_ms: u64,
}

struct Entry {
    replica: Replica,
    leases: Vec<BlobLease>,
    /// The answer to the owner: the result of the last refresh, or `Fetching` before the first one
    /// has ended.
    status: ReplicaStatus,
    /// The monotonic time at which the next refresh may start.
    next_refresh_ms: u64,
    /// Cancels the running refresh when the entry is removed.
    refresh: Option<DropGuard>,
}

impl Entry {
    const fn new(replica: Replica, leases: Vec<BlobLease>) -> Self {
        Self {
            replica,
            leases,
            status: ReplicaStatus::Fetching,
            next_refresh_ms: 0,
            refresh: None,
        }
    }
}

/// The persistent table of hosted replicas.
pub(crate) struct HostedReplicas {
    path: PathBuf,
    limit_bytes: u64,
    refresh_interval: Duration,
    transfer: Arc<Transfer>,
    stop: CancellationToken,
    table: Mutex<BTreeMap<(NodeId, BlobRef), Entry>>,
    saving: Mutex<()>,
}

impl HostedReplicas {
    /// Loads the replicas that fit into `limit_bytes`, which the operator may have lowered.
    pub(crate) fn open(
        dir: &Path,
        limit_bytes: u64,
        refresh_interval: Duration,
        transfer: Arc<Transfer>,
        stop: CancellationToken,
    ) -> Result<Self, BlobError> {
        let path = dir.join("replicas.json");
        let mut table = BTreeMap::new();
        let mut room_bytes = limit_bytes;
        for replica in private_file::load::<Vec<Replica>>(&path)? {
            if let Some(rest) = room_bytes.checked_sub(replica.quota_bytes) {
                room_bytes = rest;
                let leases = transfer.store.peek_all(replica.owner, &replica.blob);
                table.insert((replica.owner, replica.blob), Entry::new(replica, leases));
            }
        }

        Ok(Self {
            path,
            limit_bytes,
            refresh_interval,
            transfer,
            stop,
            table: Mutex::new(table),
            saving: Mutex::default(),
        })
    }

    pub(crate) fn all(&self) -> Vec<Replica> {
        self.table
            .lock()
            .values()
            .map(|entry| entry.replica.clone())
            .collect()
    }

    /// Returns the replicas with this hash. Different owners may have the same blob.
    pub(crate) fn with_hash(&self, hash: &Hash) -> Vec<Replica> {
        let table = self.table.lock();
        let is_stored = |entry: &&Entry| entry.leases.first().is_some_and(BlobLease::is_complete);
        table
            .values()
            .filter(|entry| entry.replica.blob.hash == *hash)
            .filter(is_stored)
            .map(|entry| entry.replica.clone())
            .collect()
    }

    /// Accepts or renews a replica for the owner of the order's ticket, and returns its status.
    /// Blocks.
    pub(crate) fn replicate(
        self: &Arc<Self>,
        order: ReplicaOrder,
    ) -> Result<ReplicaStatus, BlobError> {
        let ReplicaOrder {
            ticket,
            blob,
            quota_bytes,
            public,
        } = order;
        let key = (ticket.owner, blob);
        let now_ms = clock::monotonic().0;
        let expires_ms = clock::wall_ms() + REPLICA_LIFETIME.as_millis() as u64;

        let mut table = self.table.lock();
        if !table.contains_key(&key) {
            // An owner that never supplied its blob must not keep the space.
            table.retain(|_, entry| entry.status != ReplicaStatus::Denied);
            let used_bytes: u64 = table.values().map(|entry| entry.replica.quota_bytes).sum();
            if table.len() >= REPLICAS_MAX
                || !(1..=self.limit_bytes - used_bytes).contains(&quota_bytes)
            {
                tracing::debug!(
                    owner = %ticket.owner,
                    blob = %blob.hash.short(),
                    bytes = quota_bytes,
                    used_bytes,
                    limit_bytes = self.limit_bytes,
                    replicas = table.len(),
                    replicas_max = REPLICAS_MAX,
                    "refused a replica that does not fit"
                );
                return Ok(ReplicaStatus::Denied);
            }
        }

        let new = Replica {
            owner: ticket.owner,
            blob,
            public: None,
            quota_bytes,
            expires_ms: 0,
        };
        let entry = table
            .entry(key)
            .or_insert_with(|| Entry::new(new, Vec::new()));
        let status = entry.status.clone();

        // Only a renewal that gains enough time is worth a write to disk.
        let is_changed = expires_ms >= entry.replica.expires_ms + RENEWAL_MS_MIN
            || public.is_some() != entry.replica.public.is_some();
        entry.replica.public = public;
        if is_changed {
            entry.replica.expires_ms = expires_ms;
        }

        if status == ReplicaStatus::Denied {
            table.remove(&key);
        } else if now_ms >= entry.next_refresh_ms {
            let cancel = self.stop.child_token();
            entry.next_refresh_ms = u64::MAX;
            entry.refresh = Some(cancel.clone().drop_guard());
            let refresh = Arc::clone(self).refresh(ticket, blob, entry.replica.quota_bytes);
            supervise::spawn("blob-replica", cancel.run_until_cancelled_owned(refresh));
        }
        drop(table);

        if is_changed || status == ReplicaStatus::Denied {
            self.save()?;
        }
        Ok(status)
    }

    /// Deletes a replica at its owner's request. Blocks.
    pub(crate) fn release(&self, owner: NodeId, blob: &BlobRef) -> Result<(), BlobError> {
        if self.table.lock().remove(&(owner, *blob)).is_none() {
            return Ok(());
        }
        // This fails if a task is using the blob, which is then left to normal eviction.
        let _ = self.transfer.store.remove_all(owner, blob);
        self.save()
    }

    /// Forgets the replicas of owners that have disappeared. Blocks.
    pub(super) fn expire(&self) -> Result<(), BlobError> {
        if !clock::is_settled_for(REPLICA_LIFETIME.as_millis() as u64) {
            return Ok(());
        }
        let now_ms = clock::wall_ms();
        let expired = self
            .table
            .lock()
            .extract_if(.., |_, entry| entry.replica.expires_ms < now_ms)
            .count();
        if expired > 0 { self.save() } else { Ok(()) }
    }

    /// Fetches the missing or damaged parts of a replica, and updates its status.
    async fn refresh(self: Arc<Self>, ticket: Ticket, blob: BlobRef, limit_bytes: u64) {
        let key = (ticket.owner, blob);
        let mut result = self
            .transfer
            .fetch_all(&ticket, blob, &[], limit_bytes)
            .await;

        // Sync a new replica before reporting it as stored.
        let is_new = self
            .table
            .lock()
            .get(&key)
            .is_some_and(|entry| entry.status == ReplicaStatus::Fetching);
        if is_new && let Ok(leases) = result {
            let store = Arc::clone(&self.transfer.store);
            result = on_pool(move || store.sync(&leases).map(|()| leases)).await;
        }

        let mut table = self.table.lock();
        let Some(entry) = table.get_mut(&key) else {
            return;
        };
        entry.next_refresh_ms = clock::monotonic().0 + self.refresh_interval.as_millis() as u64 / 2;
        match result {
            Ok(leases) => {
                entry.status = ReplicaStatus::Stored;
                entry.leases = leases;
            }
            Err(error) => {
                tracing::info!(owner = %ticket.owner, %error, "cannot store a replica");
                entry.status = ReplicaStatus::Denied;
            }
        }
    }

    fn save(&self) -> Result<(), BlobError> {
        let _save_guard = self.saving.lock();
        Ok(private_file::save(&self.path, &self.all())?)
    }
}
