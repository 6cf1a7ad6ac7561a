//! Waiting for transaction finality.

use std::time::Duration;

use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Height, TxId};

use super::{Transactions, TxStatus};

/// Maximum time to wait for a stored block to be published as the tip.
const PUBLISHED_MAX: Duration = Duration::from_secs(2);

impl Transactions {
    /// Waits up to `timeout` for a transaction to become final, and returns its status.
    pub async fn wait_final(&self, id: &TxId, timeout: Duration) -> Result<TxStatus, StateError> {
        let status = self.wait_stored(id, timeout).await?;
        if let TxStatus::Final(height, _) = &status {
            self.wait_until_published(*height).await;
        }
        Ok(status)
    }

    /// Like [`Self::wait_final`], but may return before the block is published as the tip.
    async fn wait_stored(&self, id: &TxId, timeout: Duration) -> Result<TxStatus, StateError> {
        // Register the waiter before searching older blocks, so that no block is missed in between.
        let mut awaited = match self.0.recent.get_or_await(id) {
            Ok((height, outcome)) => return Ok(TxStatus::Final(height, outcome)),
            Err(awaited) => awaited,
        };

        // Skip the database lookup if the transaction is still in the mempool, because it then
        // cannot be in a final block.
        if timeout.is_zero() || !self.pool().contains(id) {
            let status = self.status_of(id)?;
            if timeout.is_zero() || matches!(status, TxStatus::Final(..)) {
                return Ok(status);
            }
        }

        match tokio::time::timeout(timeout, awaited.finality()).await {
            Ok(Some((height, outcome))) => Ok(TxStatus::Final(height, outcome)),
            // On a timeout, return the current status.
            _ => self.status_of(id),
        }
    }

    /// Waits up to `timeout` for all these transactions to become final. Returns the results of the
    /// final ones, in no particular order.
    pub async fn wait_all(&self, ids: Vec<TxId>, timeout: Duration) -> Vec<(Height, Outcome)> {
        let mut finals = self.0.reader.finals();
        let mut left = ids;
        let mut done = Vec::new();
        let wait = async {
            loop {
                left.retain(|id| {
                    let Some(outcome) = self.0.recent.get(id) else {
                        return true;
                    };
                    done.push(outcome);
                    false
                });
                if left.is_empty() || finals.changed().await.is_err() {
                    return;
                }
            }
        };

        // Transactions that miss the timeout are omitted from the result.
        let _ = tokio::time::timeout(timeout, wait).await;
        if let Some(height) = done.iter().map(|(height, _)| *height).max() {
            self.wait_until_published(height).await;
        }
        done
    }

    /// Waits until the published tip and the roster have reached `height`.
    ///
    /// Both are updated shortly after the block is stored. Waiting for them gives read-your-writes
    /// consistency.
    async fn wait_until_published(&self, height: Height) {
        let mut finals = self.0.reader.finals();
        // The block is final even if this times out.
        let _ =
            tokio::time::timeout(PUBLISHED_MAX, finals.wait_for(|tip| tip.height >= height)).await;
    }
}
