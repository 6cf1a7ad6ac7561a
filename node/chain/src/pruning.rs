//! Block pruning: the background task that every node but an archive node runs.

use std::collections::BTreeSet;
use std::time::Duration;

use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::types::{AccountId, NodeId};
use mesh30k_runtime::{clock, shared_tick, supervise};

use crate::LedgerHandle;

/// Time between two pruning passes, unless the retention is shorter.
const PASS_INTERVAL: Duration = Duration::from_secs(60);
/// Pause between two batches of a pass. It limits the load while a long history is pruned.
const BATCH_PAUSE: Duration = Duration::from_millis(20);
/// Maximum size of the old receipts and carbon totals that a node keeps.
const HISTORY_BYTES_MAX: u64 = 1 << 30;

/// Exempts the history of these accounts from pruning.
pub(crate) fn keep_history_of(ledger: &LedgerHandle, accounts: &BTreeSet<AccountId>) {
    if ledger.reader().store().retention_ms().is_some()
        && let Err(error) = ledger.reader().store().keep_history_of(accounts)
    {
        tracing::warn!(%error, "cannot exempt an account's history from pruning");
    }
}

fn own_node(ledger: &LedgerHandle) -> Option<NodeId> {
    ledger
        .reader()
        .roster()
        .node_of(&ledger.control().local_peer_id())
}

fn prune_batch(ledger: &LedgerHandle, retention_ms: u64) -> Result<bool, StoreError> {
    // Deletions need disk space until the next compaction.
    if !clock::is_settled_for(retention_ms) || ledger.disk().is_read_only() {
        return Ok(false);
    }
    ledger
        .reader()
        .store()
        .keep_history_of(&BTreeSet::from([ledger.wallet().account()]))?;
    Ok(ledger.reader().store().trim_history(HISTORY_BYTES_MAX)?
        || ledger.reader().store().prune(own_node(ledger))?)
}

/// Prunes old blocks periodically.
pub(crate) async fn run(ledger: &LedgerHandle, retention_ms: u64) {
    loop {
        shared_tick::sleep(PASS_INTERVAL.min(Duration::from_millis(retention_ms))).await;
        loop {
            let ledger = ledger.clone();
            match supervise::spawn_blocking("pruning-batch", move || {
                prune_batch(&ledger, retention_ms)
            })
            .await
            {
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
