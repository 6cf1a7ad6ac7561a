//! Block pruning: the background task, and the rule for which nodes prune.

use std::collections::BTreeSet;
use std::time::Duration;

use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{AccountId, NodeId};
use mesh30k_runtime::{clock, shared_tick, supervise};

use crate::LedgerHandle;

/// Time between two pruning passes, unless the retention is shorter.
const PASS_INTERVAL: Duration = Duration::from_secs(60);
/// Pause between two batches of a pass. It limits the load while a long history is pruned.
const BATCH_PAUSE: Duration = Duration::from_millis(20);
/// Maximum size of the old receipts and carbon totals that a member of a private mesh keeps.
const HISTORY_BYTES_MAX: u64 = 1 << 30;

impl LedgerHandle {
    /// Returns the age at which this node prunes a block, in ms. Returns `None` on an archive node, and on a
    /// node that is or has been a validator of a public network.
    #[must_use]
    pub fn retention_ms(&self) -> Option<u64> {
        let retention_ms =
            self.store().retention_ms().filter(|_| matches!(self.store().keeps_all_blocks(), Ok(false)))?;
        if self.genesis().kind().is_private() {
            return Some(retention_ms);
        }
        // Use the state, because a validator keeps its seat while it is outdated or between two epochs.
        let validators = self.read(|state| query::validator_set(state)).ok()?;
        self.own_node().is_none_or(|node| validators.get(node).is_none()).then_some(retention_ms)
    }

    /// Returns whether this node of a public network is configured to download and keep every block.
    #[must_use]
    pub fn is_archive(&self) -> bool {
        self.store().retention_ms().is_none() && !self.genesis().kind().is_private()
    }

    /// Exempts the history of these accounts from pruning.
    pub(crate) fn keep_history_of(&self, accounts: &BTreeSet<AccountId>) {
        if self.store().retention_ms().is_some()
            && let Err(error) = self.store().keep_history_of(accounts)
        {
            tracing::warn!(%error, "cannot exempt an account's history from pruning");
        }
    }

    fn own_node(&self) -> Option<NodeId> {
        self.roster().node_of(&self.control().local_peer_id())
    }

    fn prune_batch(&self) -> Result<bool, StoreError> {
        // Deletions need disk space until the next compaction.
        if !self.retention_ms().is_some_and(clock::is_settled_for) || self.disk().is_read_only() {
            return Ok(false);
        }
        self.store().keep_history_of(&BTreeSet::from([self.wallet().account()]))?;
        Ok(self.store().trim_history(HISTORY_BYTES_MAX)? || self.store().prune(self.own_node())?)
    }
}

/// Prunes old blocks periodically.
pub(crate) async fn run(ledger: &LedgerHandle, retention_ms: u64) {
    loop {
        shared_tick::sleep(PASS_INTERVAL.min(Duration::from_millis(retention_ms))).await;
        loop {
            let ledger = ledger.clone();
            match supervise::spawn_blocking("pruning-batch", move || ledger.prune_batch()).await {
                Ok(Ok(true)) => tokio::time::sleep(BATCH_PAUSE).await,
                Ok(Err(error)) => {
                    tracing::warn!(%error, "cannot prune old blocks; retrying later");
                    break;
                }
                Ok(Ok(false)) | Err(_) => break,
            }
        }
    }
}
