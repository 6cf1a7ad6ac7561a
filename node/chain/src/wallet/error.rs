//! Errors of the node's wallet.

use mesh30k_chain_core::MempoolError;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, TxId};

use crate::transactions::SubmitError;

/// The reason why an operation from the node's account has no result. The operation can still
/// execute only after [`Self::Unresolved`].
#[derive(Debug, thiserror::Error)]
pub enum WalletError {
    /// The account does not exist, or its balance does not cover the fee.
    #[error("the node's account {account} cannot pay the transaction fee: {reason}")]
    CannotPay { account: AccountId, reason: String },
    /// The node refused the transaction for another reason, such as a freeze or a halted chain.
    #[error(transparent)]
    Refused(SubmitError),
    /// The mempool stayed full, or earlier transactions did not become final.
    #[error(
        "the ledger took no transaction from the node's account within {waited_s} s; see \
         `mesh30k status`"
    )]
    Busy { waited_s: u64 },
    /// The transaction was submitted, but this node does not know its result. It may have executed,
    /// or still may.
    #[error(
        "transaction {id} is not final on this node, but may still execute; check with \
         `mesh30k wallet show {id}`"
    )]
    Unresolved { id: TxId },
    /// The caller did not allow the signed transaction to be submitted.
    #[error("the transaction was not submitted")]
    Withheld,
    /// The state cannot be read.
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
}

impl WalletError {
    pub(super) fn of_refusal(account: AccountId, error: SubmitError) -> Self {
        match error {
            SubmitError::Rejected(
                Rejection::UnknownAccount(_) | Rejection::FeeUnaffordable { .. },
            )
            | SubmitError::Pool(MempoolError::Unaffordable { .. }) => Self::CannotPay {
                account,
                reason: error.to_string(),
            },
            _ => Self::Refused(error),
        }
    }
}
