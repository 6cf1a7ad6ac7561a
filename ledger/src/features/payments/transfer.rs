//! Single and batch transfers.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::movement::Reason;
use crate::rejection::{Field, Rejection, within};
use crate::types::{AccountId, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum length of a memo, in bytes.
pub const MAX_MEMO_BYTES: usize = 128;
/// Maximum number of payments in a batch.
pub const MAX_TRANSFERS: usize = 1_000;

/// Pays one account.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Transfer {
    /// The recipient. The account is created if it does not exist.
    pub to: AccountId,
    /// The amount. Must be positive.
    pub amount: Uftns,
    /// Free text, at most [`MAX_MEMO_BYTES`] bytes.
    pub memo: String,
}

/// One payment of a batch.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct TransferItem {
    /// The recipient.
    pub to: AccountId,
    /// The amount. Must be positive.
    pub amount: Uftns,
}

/// Pays several accounts atomically.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct BatchTransfer {
    /// 1 to [`MAX_TRANSFERS`] payments, executed in order.
    pub transfers: Vec<TransferItem>,
}

/// Tokens were transferred.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error("{amount} transferred{}", if *transfers == 1 { String::new() } else { format!(" to {transfers} recipients") })]
pub struct Transferred {
    /// The total amount.
    pub amount: Uftns,
    /// Number of recipients.
    pub transfers: u32,
}

impl Transfer {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Transferred, ExecError> {
        within(
            Field::Memo,
            self.memo.len() as u64,
            0,
            MAX_MEMO_BYTES as u64,
        )?;
        pay(working, &call.account, &self.to, self.amount)?;
        Ok(Transferred {
            amount: self.amount,
            transfers: 1,
        })
    }
}

impl BatchTransfer {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<Transferred, ExecError> {
        within(
            Field::Transfers,
            self.transfers.len() as u64,
            1,
            MAX_TRANSFERS as u64,
        )?;
        let mut amount = Uftns::ZERO;
        let mut transfers = 0_u32;
        for item in &self.transfers {
            pay(working, &call.account, &item.to, item.amount)?;
            amount = amount
                .checked_add(item.amount)
                .ok_or(Rejection::AmountOverflow)?;
            transfers = transfers.saturating_add(1);
        }
        Ok(Transferred { amount, transfers })
    }
}

fn pay(
    working: &mut WorkingState<'_>,
    from: &AccountId,
    to: &AccountId,
    amount: Uftns,
) -> Result<(), ExecError> {
    if amount.is_zero() {
        return Err(Rejection::ZeroAmount.into());
    }
    working.debit(from, amount, Reason::Sent)?;
    working.credit(to, amount, Reason::Received)
}
