//! A guard for a reserved nonce.

use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::transaction::{SignedTransaction, Transaction};
use mesh30k_ledger::types::AccountId;

use super::NodeWallet;

/// The exclusive right to sign with one nonce of the node's account. Dropping it releases the
/// nonce.
pub struct NonceReservation {
    wallet: NodeWallet,
    nonce: u64,
}

impl NonceReservation {
    pub(super) const fn new(wallet: NodeWallet, nonce: u64) -> Self {
        Self { wallet, nonce }
    }

    pub const fn nonce(&self) -> u64 {
        self.nonce
    }

    /// Signs `op` with this nonce. If there is a `sponsor`, it pays the fee and must add its
    /// signature.
    pub fn sign(&self, op: Operation, sponsor: Option<AccountId>) -> SignedTransaction {
        Transaction {
            sponsor,
            ..self.wallet.transaction(self.nonce, op)
        }
        .sign(&[&self.wallet.0.key])
    }
}

impl Drop for NonceReservation {
    fn drop(&mut self) {
        self.wallet.nonces().release(self.nonce);
    }
}
