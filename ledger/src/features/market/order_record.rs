//! Orders of what is listed. The money is in the escrow of the same name.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ListingKind, ListingRecord};
use crate::state::keyspace::key;
use crate::types::{AccountId, EscrowId, Hash};
use crate::working::{ExecError, WorkingState};

/// An order, with the terms that applied when it was placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct OrderRecord {
    /// Id of the listing that was ordered.
    pub listing: Hash,
    /// The kind of the listing.
    pub kind: ListingKind,
    /// Hash of the content, or of the description of the work.
    pub content: Hash,
    /// The account that pays.
    pub buyer: AccountId,
    /// The only account that the order can pay.
    pub seller: AccountId,
    /// The market fee on payments to the seller, in parts per million.
    pub fee_ppm: u32,
    /// Number of parts paid.
    pub paid_parts: u32,
    /// The buyer's rating from 1 to 5, once given.
    pub stars: Option<u8>,
}

impl OrderRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cT";

    pub(crate) fn key(escrow: &EscrowId) -> Vec<u8> {
        key(Self::PREFIX, &[&escrow.0])
    }
}

/// Returns the order behind an escrow, if there is one.
pub(crate) fn order_of(working: &WorkingState<'_>, escrow: &EscrowId) -> Result<Option<OrderRecord>, ExecError> {
    Ok(working.read(&OrderRecord::key(escrow))?)
}

/// Frees an order's slot in its listing after the order's escrow has closed.
pub(crate) fn order_closed(working: &mut WorkingState<'_>, id: &EscrowId) -> Result<(), ExecError> {
    let Some(order) = order_of(working, id)? else { return Ok(()) };
    let mut record: ListingRecord = working.must_read(&ListingRecord::key(&order.listing))?;
    record.open_orders = record.open_orders.saturating_sub(1);
    working.write(ListingRecord::key(&order.listing), &record);
    Ok(())
}
