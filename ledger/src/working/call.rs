//! The transaction context of an operation.

use crate::signing::KeyedSignature;
use crate::types::{AccountId, TxId};

/// The enclosing transaction's details, as visible to an operation.
pub(crate) struct Call<'a> {
    pub(crate) account: AccountId,
    pub(crate) id: TxId,
    /// The sponsor that pays the fee, if any.
    pub(crate) sponsor: Option<AccountId>,
    /// The verified signatures of the account's keys and of any operators.
    pub(crate) signatures: &'a [KeyedSignature],
}
