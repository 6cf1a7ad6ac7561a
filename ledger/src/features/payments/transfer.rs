//! Payments.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::rejection::{Rejection, within};
use crate::types::{AccountId, Uftns};
use crate::working::{Call, Stop, Working};

/// Bytes of a memo, at most.
pub const MAX_MEMO_BYTES: usize = 128;
/// Payments in one batch, at most.
pub const MAX_TRANSFERS: usize = 1_000;

/// Pays one account.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct Transfer {
    /// Who receives; created when it does not exist.
    pub to: AccountId,
    /// More than nothing.
    pub amount: Uftns,
    /// At most [`MAX_MEMO_BYTES`].
    pub memo: String,
}

/// One payment of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct TransferItem {
    /// Who receives.
    pub to: AccountId,
    /// More than nothing.
    pub amount: Uftns,
}

/// Pays several accounts, all or nothing.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct BatchTransfer {
    /// 1 to [`MAX_TRANSFERS`], in order.
    pub transfers: Vec<TransferItem>,
}

/// Money moved.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    thiserror::Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("{amount} transferred{}", if *transfers == 1 { String::new() } else { format!(" to {transfers} receivers") })]
pub struct Transferred {
    /// In all.
    pub amount: Uftns,
    /// To so many receivers.
    pub transfers: u32,
}

impl Transfer {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<Transferred, Stop> {
        within("memo (bytes)", self.memo.len() as u64, 0, MAX_MEMO_BYTES as u64)?;
        pay(working, &call.account, &self.to, self.amount)?;
        Ok(Transferred { amount: self.amount, transfers: 1 })
    }
}

impl BatchTransfer {
    pub(crate) fn apply(&self, working: &mut Working<'_>, call: &Call<'_>) -> Result<Transferred, Stop> {
        within("transfers", self.transfers.len() as u64, 1, MAX_TRANSFERS as u64)?;
        let mut amount = Uftns::ZERO;
        let mut transfers = 0_u32;
        for item in &self.transfers {
            pay(working, &call.account, &item.to, item.amount)?;
            amount = amount.checked_add(item.amount).ok_or(Rejection::AmountOverflow)?;
            transfers = transfers.saturating_add(1);
        }
        Ok(Transferred { amount, transfers })
    }
}

fn pay(working: &mut Working<'_>, from: &AccountId, to: &AccountId, amount: Uftns) -> Result<(), Stop> {
    if amount.is_zero() {
        return Err(Rejection::ZeroAmount.into());
    }
    working.debit(from, amount)?;
    working.credit(to, amount)
}
