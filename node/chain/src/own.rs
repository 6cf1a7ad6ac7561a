//! Transactions that a node submits automatically from its own account.

use std::time::Duration;

use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{TimeMs, TxId, Uftns};
use mesh30k_runtime::clock;

use super::handle::{LedgerHandle, SubmitError};

/// Validity period of the node's own transactions, in ms. The node waits this long for them to become final.
const VALIDITY_MS: u64 = 30_000;
/// Initial retry delay in ms. It doubles with each attempt.
const RETRY_MS: u64 = 30_000;
/// Maximum retry delay in ms. Also the delay before an account without funds is checked again.
pub const RETRY_MAX_MS: u64 = 600_000;
/// Maximum number of attempts per operation. The count resets when the node restarts.
pub const TRIES_MAX: u32 = 12;

/// Returns the exponential backoff delay in ms, given the number of earlier attempts.
pub fn pause_ms(tries: u32) -> u64 {
    RETRY_MS.saturating_mul(1 << tries.min(10)).min(RETRY_MAX_MS)
}

impl LedgerHandle {
    /// Returns whether the account of `key` can currently pay the fee for `op`.
    pub fn can_pay(&self, key: &SecretKey, op: Operation) -> bool {
        let affordable = || {
            let tx = self.own_transaction(key, op)?;
            self.read(|state| {
                let account = query::account(state, &tx.account)?.unwrap_or_default();
                let funds = account.balance.0.saturating_add(query::grant(state, &tx.account)?.0);
                Ok::<_, StateError>(query::base_fee(state)?.fee(tx.weight()) <= Uftns(funds))
            })
        };
        affordable().unwrap_or(false)
    }

    /// Signs an operation with `key` and submits it.
    ///
    /// # Errors
    /// Returns a [`SubmitError`] if the transaction is not accepted.
    pub fn submit_own(&self, key: &SecretKey, op: Operation) -> Result<TxId, SubmitError> {
        let tx = self.own_transaction(key, op).map_err(SubmitError::from)?;
        self.submit(tx.sign(&[key]))
    }

    /// Waits until a transaction from [`Self::submit_own`] is final or has expired. Read the ledger state to learn the
    /// result.
    pub async fn wait_own(&self, id: &TxId) {
        let _ = self.wait_final(id, Duration::from_millis(VALIDITY_MS)).await;
    }

    fn own_transaction(&self, key: &SecretKey, op: Operation) -> Result<Transaction, StateError> {
        let account = KeyPolicy::single(key.public()).account();
        let nonce = self.read(|state| query::next_nonce(state, &account))?;
        let valid_until = TimeMs(clock::wall_ms().saturating_add(VALIDITY_MS));
        Ok(Transaction::new(&self.context(), account, nonce, valid_until, Uftns::ftns(1), op))
    }
}
