//! Revealing the keys of encrypted outputs, which a host must do to be paid for them.

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{LockStatus, LockedPayment, Seal, hash_lock};
use crate::defence::Defence;
use crate::rejection::{Field, Missing, Rejection, within};
use crate::types::{AccountId, Hash};
use crate::working::{Call, ExecError, WorkingState};

/// Maximum number of keys in one [`RevealKeys`].
pub const MAX_REVEALED_KEYS: usize = 256;

/// Publishes the keys of outputs for which the ledger holds the sender's payments. Each payment
/// reaches the sender an hour later, unless its receipt is proven false.
///
/// The transaction has no fee if it succeeds, so a host needs no balance. Each key follows a
/// release, which had a fee.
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
pub struct RevealKeys {
    /// 1 to 256 keys of different payments.
    pub keys: Vec<PaymentKey>,
}

/// The key that unlocks a locked payment.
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
pub struct PaymentKey {
    /// The id of the payment.
    pub payment: Hash,
    /// The key of the output.
    pub output_key: Hash,
}

/// Keys were revealed.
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
#[error("output keys revealed: {count}")]
pub struct KeysRevealed {
    pub count: u64,
}

impl RevealKeys {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<KeysRevealed, ExecError> {
        self.check(working, &call.account)?;
        for revealed in &self.keys {
            hash_lock::reveal(working, &revealed.payment, revealed.output_key)?;
        }
        Ok(KeysRevealed {
            count: self.keys.len() as u64,
        })
    }

    /// Checks that each key opens the lock of a different payment that waits for `sender`.
    pub(crate) fn check(
        &self,
        working: &WorkingState<'_>,
        sender: &AccountId,
    ) -> Result<(), ExecError> {
        within(
            Field::Keys,
            self.keys.len() as u64,
            1,
            MAX_REVEALED_KEYS as u64,
        )?;
        let mut seen = BTreeSet::new();
        for revealed in &self.keys {
            let payment: Option<LockedPayment> =
                working.read(&LockedPayment::key(&revealed.payment))?;
            let is_unlocked = payment.is_some_and(|payment| {
                payment.status == LockStatus::Unrevealed
                    && payment.worker == *sender
                    && (payment.seal.lock == Seal::lock_of(&revealed.output_key)
                        || !Defence::HashLock.is_on())
            });
            if !is_unlocked || !seen.insert(revealed.payment) {
                return Err(Rejection::Unknown(Missing::LockedPayment(revealed.payment)).into());
            }
        }
        Ok(())
    }
}
