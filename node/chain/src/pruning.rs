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

/// Returns the age at which this node prunes a block, in ms. Returns `None` on an archive node, and on a
/// node that is or has been a validator of a public network.
#[must_use]
pub fn block_retention_ms(ledger: &LedgerHandle) -> Option<u64> {
    let retention_ms = ledger.reader().store().retention_ms()?;
    if !matches!(ledger.reader().store().keeps_all_blocks(), Ok(false)) {
        return None;
    }
    if ledger.reader().genesis().kind().is_private() {
        return Some(retention_ms);
    }
    // Use the state, because a validator keeps its seat while it is outdated or between two epochs.
    let validators = ledger.reader().read(|state| query::validator_set(state)).ok()?;
    own_node(ledger).is_none_or(|node| validators.get(node).is_none()).then_some(retention_ms)
}

/// Exempts the history of these accounts from pruning.
pub(crate) fn keep_history_of(ledger: &LedgerHandle, accounts: &BTreeSet<AccountId>) {
    if ledger.reader().store().retention_ms().is_some()
        && let Err(error) = ledger.reader().store().keep_history_of(accounts)
    {
        tracing::warn!(%error, "cannot exempt an account's history from pruning");
    }
}

fn own_node(ledger: &LedgerHandle) -> Option<NodeId> {
    ledger.reader().roster().node_of(&ledger.control().local_peer_id())
}

fn prune_batch(ledger: &LedgerHandle) -> Result<bool, StoreError> {
    // Deletions need disk space until the next compaction.
    if !block_retention_ms(ledger).is_some_and(clock::is_settled_for) || ledger.disk().is_read_only() {
        return Ok(false);
    }
    ledger.reader().store().keep_history_of(&BTreeSet::from([ledger.wallet().account()]))?;
    Ok(ledger.reader().store().trim_history(HISTORY_BYTES_MAX)? || ledger.reader().store().prune(own_node(ledger))?)
}

/// Prunes old blocks periodically.
pub(crate) async fn run(ledger: &LedgerHandle, retention_ms: u64) {
    loop {
        shared_tick::sleep(PASS_INTERVAL.min(Duration::from_millis(retention_ms))).await;
        loop {
            let ledger = ledger.clone();
            match supervise::spawn_blocking("pruning-batch", move || prune_batch(&ledger)).await {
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
