//! Replay detection for transactions. It also works on a node that started from a snapshot and lacks the older blocks.

use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::Height;

use super::{LedgerHandle, TxStatus};

impl LedgerHandle {
    /// Returns whether a transaction is final.
    ///
    /// A node that started from a snapshot does not store the earlier blocks. Such a node also returns `true` if the
    /// nonce is consumed, even though another transaction may have consumed it.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub fn is_past(&self, signed: &SignedTransaction) -> Result<bool, StateError> {
        if matches!(self.status_of(&signed.id())?, TxStatus::Final(..)) {
            return Ok(true);
        }
        let is_used = self.read(|state| query::next_nonce(state, &signed.tx.account))? > signed.tx.nonce;
        let first = || self.store().block(Height(1)).map_err(|error| StateError::Storage(error.to_string()));
        Ok(is_used && first()?.is_none())
    }
}
