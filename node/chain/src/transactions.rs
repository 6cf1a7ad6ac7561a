//! Transactions on this node, from admission to the mempool until they are final.
//!
//! 1. `intake.rs` validates a transaction, inserts it into the mempool and puts it in the outbox.
//! 2. `submission.rs` empties the outbox, and resends from the mempool what is overdue.
//! 3. The validators order, execute and certify a block with it (`driver.rs`).
//! 4. When this node has stored that block, `replication.rs` calls [`Transactions::on_final`].
//! 5. That removes the transaction from the mempool, and wakes the callers in `waiting.rs`.
//!
//! [`submission`] forwards transactions to the validators, and [`sponsor`] pays for the
//! registration of a joining node.

mod hub_submission;
mod intake;
mod recent;
pub(crate) mod sponsor;
pub(crate) mod submission;
pub(crate) mod submission_queue;
mod wait_log;
mod waiting;

pub(crate) use intake::Origin;
pub use intake::SubmitError;

use std::sync::Arc;

use mesh30k_chain_core::{MemberRates, Mempool, SignatureCache, StoredBlock};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Height, TxId};
use mesh30k_runtime::disk::DiskHandle;
use mesh30k_runtime::telemetry::Metrics;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use self::recent::RecentFinals;
use self::submission::Outbox;
use self::submission_queue::SubmissionQueue;
use crate::halt::HaltState;
use crate::reader::LedgerReader;
use crate::role::ConsensusRole;

/// The status of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(
    clippy::large_enum_variant,
    reason = "a status is returned one at a time and never stored in bulk"
)]
pub enum TxStatus {
    /// The transaction is not known to this node.
    Unknown,
    /// The transaction is in the mempool until it is included in a block or expires.
    Accepted,
    /// The transaction's block is durably committed by Raft but not yet certified.
    Ordered(Height),
    /// The transaction is in a certified block, with this outcome.
    Final(Height, Outcome),
}

/// Submits transactions and waits until they are final. It owns the mempool. Clones share the same
/// state.
#[derive(Clone)]
pub struct Transactions(Arc<Inner>);

struct Inner {
    reader: LedgerReader,
    role: ConsensusRole,
    halt_state: HaltState,
    submissions: SubmissionQueue,
    disk: DiskHandle,
    metrics: Metrics,
    signatures: Arc<SignatureCache>,
    pool: Mutex<Mempool>,
    /// The limits on what each plain member of a private mesh may submit.
    member_rates: Mutex<MemberRates>,
    /// Wakes the validator's event loop.
    pool_changed: Notify,
    outbox: Outbox,
    /// Wakes the task that forwards transactions.
    outbox_filled: Notify,
    recent: RecentFinals,
}

impl Transactions {
    pub(crate) fn new(
        reader: LedgerReader,
        role: ConsensusRole,
        halt_state: HaltState,
        submissions: SubmissionQueue,
        disk: DiskHandle,
        metrics: Metrics,
    ) -> Self {
        Self(Arc::new(Inner {
            signatures: Arc::default(),
            pool: Mutex::default(),
            member_rates: Mutex::default(),
            pool_changed: Notify::new(),
            outbox: Outbox::default(),
            outbox_filled: Notify::new(),
            recent: RecentFinals::default(),
            reader,
            role,
            halt_state,
            submissions,
            disk,
            metrics,
        }))
    }

    /// Returns the status of a transaction.
    pub fn status_of(&self, id: &TxId) -> Result<TxStatus, StateError> {
        if let Some((height, outcome)) = self.0.recent.get(id) {
            return Ok(TxStatus::Final(height, outcome));
        }

        let failed =
            |error: mesh30k_consensus::storage::StoreError| StateError::Storage(error.to_string());
        if let Some((height, index)) = self.0.reader.store().transaction(id).map_err(failed)?
            && let Some((_, outcome)) = self
                .0
                .reader
                .store()
                .executed(height, index)
                .map_err(failed)?
        {
            return Ok(TxStatus::Final(height, outcome));
        }

        // A validator also knows the blocks that Raft has ordered but that are not final yet.
        if let Some(height) = self
            .0
            .role
            .validator()
            .and_then(|side| side.core_unless_stalled()?.ordered(id))
        {
            return Ok(TxStatus::Ordered(height));
        }

        Ok(if self.pool().contains(id) {
            TxStatus::Accepted
        } else {
            TxStatus::Unknown
        })
    }

    pub(crate) fn signatures(&self) -> &Arc<SignatureCache> {
        &self.0.signatures
    }

    pub(crate) fn shared_pool(&self) -> &Mutex<Mempool> {
        &self.0.pool
    }

    pub(crate) fn pool(&self) -> MutexGuard<'_, Mempool> {
        self.0.pool.lock()
    }

    /// Waits until a transaction is added to the mempool.
    pub(crate) async fn pool_changed(&self) {
        self.0.pool_changed.notified().await;
    }

    /// Waits until a transaction is added to the outbox.
    pub(crate) async fn outbox_filled(&self) {
        self.0.outbox_filled.notified().await;
    }

    /// Returns the queue of transactions that have not been forwarded to a validator yet.
    pub(crate) fn outbox(&self) -> &Outbox {
        &self.0.outbox
    }

    /// Removes the transactions of a final block from the mempool, and wakes the calls that wait
    /// for them.
    pub(crate) fn on_final(&self, stored: &StoredBlock, ids: &[TxId]) {
        self.advance_pool(stored);
        self.0
            .recent
            .keep(stored.block.header.height, ids, &stored.outcomes);
    }

    fn advance_pool(&self, stored: &StoredBlock) {
        let mut pool = self.pool();
        // A transaction in a block consumes its nonce even if it fails.
        for signed in &stored.block.transactions {
            pool.advance(&signed.tx.account, signed.tx.nonce.saturating_add(1));
        }
        pool.expire(stored.block.header.time);
    }
}
