//! Censorship check: searches a follower's mempool for transactions that the leader should have included.

use std::sync::{Mutex, PoisonError};

use mesh30k_consensus::finality::proposer::PIPELINE_DEPTH;
use mesh30k_consensus::raft::Leadership;
use mesh30k_ledger::execute::select;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, TimeMs};

use crate::app::{MAX_ORDER_AHEAD_MS, SharedCore};
use crate::censorship_detector::{LeaderAction, LeaderView, WATCHED_MAX};
use crate::core::{Core, StorageFailed};
use crate::mempool::Mempool;
use crate::signature_cache::SignatureCache;

/// Minimum age of a transaction before it can count as censored, in ms.
const WAITING_MS: u64 = 1_000;

/// The result of a censorship check.
#[derive(Debug, Default)]
pub struct CensorshipCheck {
    /// Transactions to forward to the leader, which may not have received them.
    pub left_out: Vec<SignedTransaction>,
    /// Further actions to perform, in order.
    pub actions: Vec<LeaderAction>,
}

impl SharedCore {
    /// Checks whether the leader omits transactions that this validator would include. Does nothing until a check is
    /// due.
    ///
    /// `heard` is the total number of Raft messages that this validator has received from leaders.
    ///
    /// # Errors
    /// Fails on a storage error, after which the process must exit.
    pub fn check_leader(
        &self,
        leadership: Leadership,
        heard: u64,
        pool: &Mutex<Mempool>,
        signatures: &SignatureCache,
    ) -> Result<CensorshipCheck, StorageFailed> {
        let now = self.now();
        let state = {
            let core = self.core();
            if !core.censorship.is_due(now) {
                return Ok(CensorshipCheck::default());
            }
            core.state().clone()
        };
        let Leadership { term, is_leader, .. } = leadership;
        let left_out = if is_leader { Vec::new() } else { self.work(|| fit(&state, now, pool, signatures))? };
        let mut core = self.core();
        let view = LeaderView { term, is_me: is_leader, heard, is_free: is_free(&core) };
        let ids: Vec<_> = left_out.iter().map(SignedTransaction::id).collect();
        let actions = core.censorship.check(now, view, ids);
        Ok(CensorshipCheck { left_out, actions })
    }
}

/// Returns whether the leader could propose another block.
///
/// Returns `false` while the block pipeline is full. Also returns `false` if this validator is halted, is read-only or
/// has finished its epoch. The leader is not blamed for censorship in these cases.
fn is_free(core: &Core) -> bool {
    let is_following = core.tracker.halted().is_none() && !core.is_read_only() && !core.is_epoch_over();
    is_following && core.tracker.unfinal() < PIPELINE_DEPTH
}

/// Returns the overdue transactions that this validator would include in a block. A transaction is overdue after
/// `WAITING_MS`.
fn fit(
    state: &dyn StateRead,
    now: TimeMs,
    pool: &Mutex<Mempool>,
    signatures: &SignatureCache,
) -> Result<Vec<SignedTransaction>, StorageFailed> {
    let failed = |error: StateError| StorageFailed(error.to_string());
    let next_nonce = |account: &AccountId| query::next_nonce(state, account).unwrap_or(0);
    let since = TimeMs(now.0.saturating_sub(WAITING_MS));
    let mut waiting = pool.lock().unwrap_or_else(PoisonError::into_inner).next_overdue(since, WATCHED_MAX, next_nonce);
    // Skip transactions that a leader with a fast clock may consider expired.
    waiting.retain(|signed| signed.tx.valid_until >= now.plus_ms(MAX_ORDER_AHEAD_MS));
    Ok(select(state, now, waiting, signatures).map_err(failed)?.included)
}
