//! Replay detection for transactions. It also works on a node that started from a snapshot and lacks the older blocks.

use mesh30k_chain_core::VALIDITY_MAX_MS;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::TimeMs;

use super::{LedgerHandle, TxStatus};

impl LedgerHandle {
    /// Returns whether a transaction is final.
    ///
    /// A node that prunes or started from a snapshot lacks the earlier blocks. Such a node also returns `true` if the
    /// nonce is consumed and the transaction may be in one of them, although another may have consumed the nonce.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub fn is_past(&self, signed: &SignedTransaction) -> Result<bool, StateError> {
        if matches!(self.status_of(&signed.id())?, TxStatus::Final(..)) {
            return Ok(true);
        }
        let is_used = self.read(|state| query::next_nonce(state, &signed.tx.account))? > signed.tx.nonce;
        // No mempool admits the transaction before this time.
        let earliest = TimeMs(signed.tx.valid_until.0.saturating_sub(VALIDITY_MAX_MS));
        let may_lack = || self.store().may_lack_blocks_since(earliest);
        Ok(is_used && may_lack().map_err(|error| StateError::Storage(error.to_string()))?)
    }
}
