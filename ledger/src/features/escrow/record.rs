//! The escrow record.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::pricing::ChargeTerms;
use crate::records::Deadline;
use crate::state::keyspace;
use crate::state::keyspace::key;
use crate::types::{AccountId, Capabilities, EscrowId, Hash, Purpose, TxId, Uftns};

/// Maximum number of parts in a task.
pub const MAX_PARTS: u32 = 4_096;
/// Maximum lifetime of an escrow: one year, so that funds are never locked indefinitely.
pub const MAX_ESCROW_MS: u64 = 365 * 24 * 3_600 * 1_000;
/// How long the record of a closed escrow is kept: 30 days. A node that was offline reads it to
/// learn which parts it has paid.
pub const CLOSED_ESCROW_MS: u64 = 30 * 24 * 3_600 * 1_000;

/// Funds locked for a task.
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
pub struct Escrow {
    /// The account that funds the escrow and receives its refunds. Its region applies to the price.
    pub opener: AccountId,
    /// The account that may release parts and cancel the escrow, as the opener may.
    pub manager: AccountId,
    /// Id of the mandate that funded the escrow, if any. Cleared when the escrow closes.
    pub mandate: Option<Hash>,
    /// The listing of the program or agent, if the opener named one.
    pub listing: Option<Hash>,
    /// The purpose that the opener declared.
    pub purpose: Purpose,
    pub task: Hash,
    pub module: Hash,
    /// The agent capability required by the task.
    pub capability: Capabilities,
    /// Number of parts.
    pub parts: u32,
    /// Maximum payment to a worker for one part.
    pub amount_per_part: Uftns,
    /// Reserve for one part's carbon charge, premium and royalty.
    pub reserve_per_part: Uftns,
    /// The rates for the charges, fixed when the escrow was opened.
    pub terms: ChargeTerms,
    /// The amount still locked.
    pub locked: Uftns,
    /// Bitmap of released parts: bit `part % 8` of byte `part / 8`.
    pub released: Vec<u8>,
    /// Number of released parts.
    pub released_parts: u32,
    /// The transaction of the latest release. With it, a payer needs to store only the escrow's id.
    pub last_release: Option<TxId>,
    /// Time at which the remaining funds are refunded.
    pub deadline: Deadline,
    /// The current status.
    pub status: EscrowStatus,
}

impl Escrow {
    pub(crate) fn key(id: &EscrowId) -> Vec<u8> {
        key(&[keyspace::ESCROWS], &[&id.0])
    }
}

/// The status of an escrow.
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
#[serde(rename_all = "snake_case")]
pub enum EscrowStatus {
    /// Some parts have not been released yet.
    Open,
    /// Every part was released.
    Settled,
    /// The escrow was cancelled or its deadline passed, and the remaining funds were refunded.
    Refunded,
}

impl Escrow {
    /// Returns whether a part has been released.
    pub fn is_released(&self, part: u32) -> bool {
        let byte = usize::try_from(part >> 3)
            .ok()
            .and_then(|at| self.released.get(at));
        byte.is_some_and(|byte| byte & (1 << (part & 7)) != 0)
    }

    pub(crate) fn mark_released(&mut self, part: u32) {
        if let Some(byte) = usize::try_from(part >> 3)
            .ok()
            .and_then(|at| self.released.get_mut(at))
        {
            *byte |= 1 << (part & 7);
            self.released_parts = self.released_parts.saturating_add(1);
        }
    }
}
