//! Waiting until transactions are final.

use std::time::Duration;

use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Height, TxId};

use super::{LedgerHandle, TxStatus};

/// From a block's being stored to its being the tip, at most.
const PUBLISHED_MAX: Duration = Duration::from_secs(2);

impl LedgerHandle {
    /// Waits until a transaction is final, at most `timeout`; then says how far it has come.
    ///
    /// # Errors
    /// Storage that fails.
    pub async fn wait_final(&self, id: &TxId, timeout: Duration) -> Result<TxStatus, StateError> {
        let status = self.wait_stored(id, timeout).await?;
        if let TxStatus::Final(height, _) = &status {
            self.published(*height).await;
        }
        Ok(status)
    }

    async fn wait_stored(&self, id: &TxId, timeout: Duration) -> Result<TxStatus, StateError> {
        // Asked before the older blocks are, so that none slips in between.
        let mut awaited = match self.0.recent.get_or_await(id) {
            Ok((height, outcome)) => return Ok(TxStatus::Final(height, outcome)),
            Err(awaited) => awaited,
        };
        // What waits in the pool is in none of them.
        if timeout.is_zero() || !self.pool().contains(id) {
            let status = self.status_of(id)?;
            if timeout.is_zero() || matches!(status, TxStatus::Final(..)) {
                return Ok(status);
            }
        }
        match tokio::time::timeout(timeout, awaited.word()).await {
            Ok(Some((height, outcome))) => Ok(TxStatus::Final(height, outcome)),
            // What is said then is how far it has come.
            _ => self.status_of(id),
        }
    }

    /// Waits until all of these are final, at most `timeout`; gives those that are, in no particular order.
    pub async fn wait_all(&self, ids: Vec<TxId>, timeout: Duration) -> Vec<(Height, Outcome)> {
        let mut finals = self.finals();
        let (mut left, mut done) = (ids, Vec::new());
        let wait = async {
            loop {
                left.retain(|id| self.0.recent.get(id).map(|found| done.push(found)).is_none());
                if left.is_empty() || finals.changed().await.is_err() {
                    return;
                }
            }
        };
        // What is not final in time is not among the answers.
        let _ = tokio::time::timeout(timeout, wait).await;
        if let Some(height) = done.iter().map(|(height, _)| *height).max() {
            self.published(height).await;
        }
        done
    }

    /// A block is stored before tip and roster follow it. Whoever is told "final" must not read older ones afterwards.
    async fn published(&self, height: Height) {
        let mut finals = self.finals();
        // It is final all the same.
        let _ = tokio::time::timeout(PUBLISHED_MAX, finals.wait_for(|tip| tip.height >= height)).await;
    }
}
