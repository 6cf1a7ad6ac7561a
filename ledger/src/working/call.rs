//! The transaction context of an operation.

use crate::types::{AccountId, TxId};

/// The enclosing transaction's details, as visible to an operation.
pub(crate) struct Call {
    pub(crate) account: AccountId,
    pub(crate) id: TxId,
    /// The sponsor that pays the fee, if any.
    pub(crate) sponsor: Option<AccountId>,
}
