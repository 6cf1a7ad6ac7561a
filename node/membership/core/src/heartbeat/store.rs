//! Compacted store of committed heartbeat batches, from which the registry is built.
//!
//! The store keeps each host's newest batch and newest full batch. It also keeps any batch that
//! holds an agent's newest report. It can therefore serve all changes after any log position, with
//! the hosts' original signatures.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::wire::Hlc;

use super::{AgentReport, BatchKind, SignedHostBatch, VerifiedBatch};
use crate::fencing::FencingToken;

/// Maximum number of hosts per sector. At the limit, a new host evicts the host that has been
/// silent longest.
pub const MAX_HOSTS: usize = 1_024;
/// Maximum number of batches kept per host. Further deltas are rejected until the host sends a full
/// batch.
pub const MAX_LIVE_BATCHES: usize = 32;

/// A batch with its position in the sector's Raft log.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct CommittedBatch {
    /// Position of the log entry that contains the batch.
    pub position: FencingToken,
    /// The batch with its host's signature.
    pub signed: SignedHostBatch,
}

/// The reason why a committed batch was not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store already has this batch or a newer one.
    #[error("batch {sequence} of host {host} is stale, the newest is {newest}")]
    Stale {
        host: NodeId,
        sequence: u64,
        newest: u64,
    },
    /// The delta's base is missing. The host must send a full batch.
    #[error(
        "batch {sequence} of host {host} needs missing base {base}; the newest stored batch is \
         {newest}"
    )]
    Gap {
        host: NodeId,
        sequence: u64,
        base: u64,
        /// The newest stored sequence number, or 0 if there is none.
        newest: u64,
    },
    /// There are too many deltas since the last full batch. The host must send a full batch.
    #[error("host {host} has {count} batches, limit is {limit}")]
    TooManyBatches {
        host: NodeId,
        count: usize,
        /// The limit, [`MAX_LIVE_BATCHES`].
        limit: usize,
    },
}

impl StoreError {
    /// Returns `true` if the host must send a full batch before more deltas are accepted.
    pub const fn needs_full(&self) -> bool {
        matches!(self, Self::Gap { .. } | Self::TooManyBatches { .. })
    }
}

/// The stored batches of one host.
#[derive(Clone, Debug, Default)]
struct HostBatches {
    /// Batches by sequence number.
    live: BTreeMap<u64, Arc<CommittedBatch>>,
    /// Maps each agent to the sequence number of the batch that holds its newest report.
    newest: BTreeMap<AgentId, u64>,
    full: u64,
}

/// The committed batches that are not yet superseded, by host.
#[derive(Clone, Debug, Default)]
pub struct BatchStore {
    hosts: BTreeMap<NodeId, HostBatches>,
}

impl HostBatches {
    fn newest_sequence(&self) -> u64 {
        self.live
            .last_key_value()
            .map_or(0, |(sequence, _)| *sequence)
    }

    fn put(&mut self, committed: Arc<CommittedBatch>) {
        let batch = &committed.signed.batch;
        if batch.kind == BatchKind::Full {
            self.live.clear();
            self.newest.clear();
            self.full = batch.sequence;
        }
        self.newest.extend(
            batch
                .reports
                .iter()
                .map(|report| (report.agent, batch.sequence)),
        );
        self.live.insert(batch.sequence, committed);
        self.drop_superseded();
    }

    fn drop_superseded(&mut self) {
        let last = self.newest_sequence();
        let full = self.full;
        let referenced: BTreeSet<u64> = self.newest.values().copied().collect();
        self.live.retain(|sequence, _| {
            *sequence == last || *sequence == full || referenced.contains(sequence)
        });
    }
}

impl BatchStore {
    pub const fn new() -> Self {
        Self {
            hosts: BTreeMap::new(),
        }
    }

    /// Stores a batch that the Raft group committed at `position`.
    ///
    /// # Errors
    /// Returns a [`StoreError`] and leaves the store unchanged. The result is deterministic: it
    /// depends only on earlier batches.
    pub fn put(
        &mut self,
        position: FencingToken,
        batch: VerifiedBatch,
    ) -> Result<Arc<CommittedBatch>, StoreError> {
        let (host, sequence, newest) = self.check_newer(&batch)?;
        if let BatchKind::Delta { base } = batch.batch().kind
            && base > newest
        {
            return Err(StoreError::Gap {
                host,
                sequence,
                base,
                newest,
            });
        }
        self.check_room(&batch, MAX_LIVE_BATCHES)?;
        Ok(self.insert(position, batch))
    }

    /// Stores a batch obtained from another store's [`Self::since`].
    ///
    /// Unlike [`Self::put`], this accepts a delta whose base is missing, because the other store
    /// omits superseded batches.
    ///
    /// # Errors
    /// Returns any [`StoreError`] except a gap.
    pub fn put_replicated(
        &mut self,
        position: FencingToken,
        batch: VerifiedBatch,
    ) -> Result<Arc<CommittedBatch>, StoreError> {
        self.check_newer(&batch)?;
        // Allow twice the usual limit. While catching up, the old batches remain stored until the
        // last incoming batch supersedes them.
        self.check_room(&batch, MAX_LIVE_BATCHES.saturating_mul(2))?;
        Ok(self.insert(position, batch))
    }

    fn check_newer(&self, batch: &VerifiedBatch) -> Result<(NodeId, u64, u64), StoreError> {
        let host = batch.batch().host;
        let sequence = batch.batch().sequence;
        let newest = self.newest_sequence(host);
        if sequence <= newest {
            return Err(StoreError::Stale {
                host,
                sequence,
                newest,
            });
        }
        Ok((host, sequence, newest))
    }

    fn check_room(&self, batch: &VerifiedBatch, limit: usize) -> Result<(), StoreError> {
        let host = batch.batch().host;
        let Some(stored) = self.hosts.get(&host) else {
            return Ok(());
        };
        let count = stored.live.len().saturating_add(1);
        if count > limit && batch.batch().kind != BatchKind::Full {
            return Err(StoreError::TooManyBatches { host, count, limit });
        }
        Ok(())
    }

    fn insert(&mut self, position: FencingToken, batch: VerifiedBatch) -> Arc<CommittedBatch> {
        let host = batch.batch().host;
        let committed = Arc::new(CommittedBatch {
            position,
            signed: batch.into_signed(),
        });

        if self.hosts.len() >= MAX_HOSTS && !self.hosts.contains_key(&host) {
            // The store is not notified when a host leaves permanently, so evict the longest-silent
            // host.
            let last_position = |host: &HostBatches| {
                host.live
                    .last_key_value()
                    .map(|(_, newest)| newest.position)
            };
            let oldest = self
                .hosts
                .iter()
                .min_by_key(|(_, host)| last_position(host))
                .map(|(host, _)| *host);
            if let Some(oldest) = oldest {
                self.hosts.remove(&oldest);
            }
        }

        self.hosts
            .entry(host)
            .or_default()
            .put(Arc::clone(&committed));
        committed
    }

    /// Returns the stored batches committed after `position`, in log order.
    pub fn since(&self, position: FencingToken) -> Vec<Arc<CommittedBatch>> {
        let all = self.hosts.values().flat_map(|host| host.live.values());
        let mut batches: Vec<_> = all
            .filter(|batch| batch.position > position)
            .cloned()
            .collect();
        batches.sort_by_key(|b| (b.position, b.signed.batch.host, b.signed.batch.sequence));
        batches
    }

    /// Returns the stored batches of `host`, in log order.
    pub fn of_host(&self, host: NodeId) -> impl Iterator<Item = &CommittedBatch> {
        let stored = self.hosts.get(&host).into_iter();
        stored.flat_map(|host| host.live.values().map(Arc::as_ref))
    }

    /// Returns the sequence number of the newest batch of `host`, or 0 if there is none.
    pub fn newest_sequence(&self, host: NodeId) -> u64 {
        self.hosts
            .get(&host)
            .map_or(0, HostBatches::newest_sequence)
    }

    /// Returns the newest batch of `host`.
    pub fn newest(&self, host: NodeId) -> Option<&SignedHostBatch> {
        self.hosts
            .get(&host)?
            .live
            .last_key_value()
            .map(|(_, committed)| &committed.signed)
    }

    /// Returns the hosts in ascending order.
    pub fn hosts(&self) -> impl Iterator<Item = NodeId> {
        self.hosts.keys().copied()
    }

    /// Returns the newest report by `host` for `agent`, with the timestamp and sequence number of
    /// its batch.
    pub fn report(&self, host: NodeId, agent: AgentId) -> Option<(&AgentReport, Hlc, u64)> {
        let host = self.hosts.get(&host)?;
        let sequence = host.newest.get(&agent)?;
        let batch = &host.live.get(sequence)?.signed.batch;
        let at = batch
            .reports
            .binary_search_by_key(&agent, |report| report.agent)
            .ok()?;
        batch
            .reports
            .get(at)
            .map(|report| (report, batch.sent, *sequence))
    }

    /// Returns the number of stored batches.
    pub fn len(&self) -> usize {
        self.hosts
            .values()
            .fold(0, |sum, host| sum.saturating_add(host.live.len()))
    }

    /// Returns `true` if the store is empty.
    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }
}
