//! Fixed-price orders, each paid through an escrow with the same id. Work is paid per part against receipts, like any
//! task, but only to the seller and at the listed price. Content is paid when the buyer accepts it.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::listing::listing;
use super::{ListingKind, ListingRecord, OrderRecord, Safety, order_of};
use crate::features::content::ImpactKind;
use crate::features::content::operations::{Earned, count_use, pay_royalties};
use crate::features::escrow::close::close;
use crate::features::escrow::own::managed_open_escrow;
use crate::features::escrow::reserve::check_reserve;
use crate::features::escrow::{Escrow, EscrowStatus, MAX_ESCROW_MS, MAX_PARTS};
use crate::features::pricing::ChargeTerms;
use crate::features::reputation;
use crate::features::topology::NodeRecord;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::{Done, Field, Limit, Mismatch, Missing, Owned, Rejection, SelfAction, within};
use crate::types::{AccountId, AgentId, EscrowId, Hash, PolicyTarget, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Orders of one listing that are open at once, at most.
pub const MAX_OPEN_ORDERS: u32 = 256;

/// Places an order for a listing and locks its price. The order and its escrow take this transaction's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct PlaceOrder {
    pub listing: Hash,
    /// Maximum price per use or per task part. The order is rejected if the listed price is higher.
    pub max_price: Uftns,
    /// The task to run. Absent when ordering content.
    pub work: Option<OrderedWork>,
    /// Block time at which unpaid funds are refunded automatically, at most a year from now.
    pub release_deadline: TimeMs,
}

/// A task ordered at a listed price.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct OrderedWork {
    /// Task id, chosen by the opener. Receipts must match it.
    pub task: Hash,
    /// Hash of the wasm module to run.
    pub module: Hash,
    /// Number of parts, each run and paid separately: 1 to [`MAX_PARTS`](crate::features::escrow::MAX_PARTS).
    pub parts: u32,
    /// Reserve per part for the carbon charge, premium and royalties, as in any escrow.
    pub reserve_per_part: Uftns,
}

/// Confirms that the buyer received the content, and releases the payment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct AcceptDelivery {
    pub order: EscrowId,
}

/// Rates an order and adjusts the seller's reputation. Only the buyer can rate it, once, after paying.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct RateOrder {
    pub order: EscrowId,
    /// Rating, from 1 to 5.
    pub stars: u8,
}

/// An order was placed.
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
#[error("{locked} locked in escrow {order} for listing {listing} of {seller}")]
pub struct Ordered {
    /// Id of the order and of its escrow.
    pub order: EscrowId,
    pub listing: Hash,
    /// The seller's account.
    pub seller: AccountId,
    /// The amount locked.
    pub locked: Uftns,
}

/// A buyer accepted the delivery of content.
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
#[error("delivery of order {order} accepted, {price} paid, {fee} of it to the market")]
pub struct DeliveryAccepted {
    pub order: EscrowId,
    /// The amount paid.
    pub price: Uftns,
    /// The market fee, included in the price.
    pub fee: Uftns,
}

/// An order was rated.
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
#[error("order {order} of {seller} rated with {stars} of 5")]
pub struct OrderRated {
    pub order: EscrowId,
    /// The seller whose reputation was adjusted.
    pub seller: AccountId,
    /// Rating, from 1 to 5.
    pub stars: u8,
}

impl PlaceOrder {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<Ordered, ExecError> {
        let parts = self.work.map_or(1, |work| work.parts);
        within(Field::Parts, u64::from(parts), 1, u64::from(MAX_PARTS))?;
        let (deadline, time, latest) = (self.release_deadline, working.now, working.now.plus_ms(MAX_ESCROW_MS));
        if deadline <= time {
            return Err(Rejection::DeadlinePassed { deadline, time }.into());
        }
        if deadline > latest {
            return Err(Rejection::DeadlineTooFar { deadline, latest }.into());
        }
        let mut record = listing(working, &self.listing)?;
        self.check_listing(working, call, &record)?;
        let price = record.terms.price;
        let reserve = self.work.map_or(Uftns::ZERO, |work| work.reserve_per_part);
        let each = price.checked_add(reserve).ok_or(Rejection::AmountOverflow)?;
        let locked = each.checked_mul(u64::from(parts)).ok_or(Rejection::AmountOverflow)?;
        let terms = match self.work {
            Some(work) => check_reserve(working, &call.account, price, reserve, &work.module)?,
            // Content has no footprint and pays no premium.
            None => ChargeTerms::default(),
        };
        working.must_be_allowed(self.work.into_iter().flat_map(|work| PolicyTarget::of_module(work.module)))?;
        if let ListingKind::Agent(agent) = record.kind {
            working.must_be_allowed([PolicyTarget::Agent(agent)])?;
        }
        working.lock(&call.account, locked)?;
        let escrow = self.escrow(working, call, &record, (parts, locked), terms);
        working.write(Escrow::key(&call.id), &escrow);
        working.schedule(deadline, &Due::EscrowDeadline(call.id));
        let order = OrderRecord {
            listing: self.listing,
            kind: record.kind,
            content: record.terms.content,
            buyer: call.account,
            seller: record.seller,
            fee_ppm: u32::try_from(working.parameter(Parameter::MarketFeePpm)).unwrap_or(u32::MAX),
            paid_parts: 0,
            stars: None,
        };
        working.write(OrderRecord::key(&call.id), &order);
        record.open_orders = record.open_orders.saturating_add(1);
        record.orders = record.orders.saturating_add(1);
        working.write(ListingRecord::key(&self.listing), &record);
        Ok(Ordered { order: call.id, listing: self.listing, seller: order.seller, locked })
    }

    fn check_listing(
        &self,
        working: &WorkingState<'_>,
        call: &Call<'_>,
        record: &ListingRecord,
    ) -> Result<(), Rejection> {
        if record.seller == call.account {
            return Err(Rejection::SelfReference(SelfAction::Order));
        }
        if record.safety == Safety::Unsafe {
            return Err(Rejection::UnsafeListing(self.listing));
        }
        if !record.is_open(working.now) {
            return Err(Rejection::AlreadyDone(Done::ListingClosed));
        }
        within(Field::Price, record.terms.price.0, 0, self.max_price.0)?;
        if record.kind.is_work() != self.work.is_some() {
            let mismatch = if self.work.is_some() { Mismatch::TaskNotAllowed } else { Mismatch::TaskRequired };
            return Err(Rejection::ListingMismatch(mismatch));
        }
        if record.open_orders >= MAX_OPEN_ORDERS {
            let (found, max) = (u64::from(record.open_orders), u64::from(MAX_OPEN_ORDERS));
            return Err(Rejection::TooMany { what: Limit::OpenOrders, found, max });
        }
        Ok(())
    }

    fn escrow(
        &self,
        working: &WorkingState<'_>,
        call: &Call<'_>,
        record: &ListingRecord,
        (parts, locked): (u32, Uftns),
        terms: ChargeTerms,
    ) -> Escrow {
        // What is content asks for no capability: no receipt of work can be paid from it.
        let capability = record.terms.capability.filter(|_| record.kind.is_work()).unwrap_or_default();
        Escrow {
            opener: call.account,
            manager: call.account,
            mandate: None,
            task: self.work.map_or(record.terms.content, |work| work.task),
            module: self.work.map_or(self.listing, |work| work.module),
            capability,
            parts,
            amount_per_part: record.terms.price,
            reserve_per_part: self.work.map_or(Uftns::ZERO, |work| work.reserve_per_part),
            terms,
            locked,
            released: vec![0; usize::try_from(parts.div_ceil(8)).unwrap_or(0)],
            released_parts: 0,
            release_deadline: self.release_deadline,
            frozen_ms_at_open: working.globals().frozen_ms_at(working.now),
            status: EscrowStatus::Open,
        }
    }
}

fn order(working: &WorkingState<'_>, id: &EscrowId) -> Result<OrderRecord, ExecError> {
    let unknown = Rejection::Unknown(Missing::Order(*id));
    Ok(order_of(working, id)?.ok_or(unknown)?)
}

/// As [`order`], of content.
fn content_order(working: &WorkingState<'_>, id: &EscrowId) -> Result<OrderRecord, ExecError> {
    let order = order(working, id)?;
    if order.kind.is_work() {
        return Err(Rejection::Unknown(Missing::OrderContent(*id)).into());
    }
    Ok(order)
}

/// Whether this host and agent may be paid from an escrow: an order pays its seller alone.
pub(crate) fn check_seller(
    working: &WorkingState<'_>,
    escrow: &EscrowId,
    host: &NodeRecord,
    agent: AgentId,
) -> Result<(), ExecError> {
    let Some(order) = order_of(working, escrow)? else { return Ok(()) };
    if !order.kind.is_work() {
        return Err(Rejection::Unknown(Missing::OrderTask(*escrow)).into());
    }
    if order.seller != host.account {
        return Err(Rejection::NotOwner { what: Owned::Order, owner: order.seller }.into());
    }
    match order.kind {
        ListingKind::Agent(ordered) if ordered != agent => {
            Err(Rejection::ListingMismatch(Mismatch::Agent { found: agent, expected: ordered }).into())
        }
        _ => Ok(()),
    }
}

/// The market's share of what a seller is paid, rounded up; at most all of it.
pub(crate) fn fee(order: &OrderRecord, paid: Uftns) -> Uftns {
    let fee = u128::from(paid.0).saturating_mul(u128::from(order.fee_ppm)).div_ceil(1_000_000);
    Uftns(u64::try_from(fee).unwrap_or(u64::MAX)).min(paid)
}

/// A part was paid.
pub(crate) fn part_paid(working: &mut WorkingState<'_>, id: &EscrowId, mut order: OrderRecord) {
    order.paid_parts = order.paid_parts.saturating_add(1);
    working.write(OrderRecord::key(id), &order);
}

impl AcceptDelivery {
    /// Pays the market fee to the treasury, and the rest to the owners of the content and of its parents.
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<DeliveryAccepted, ExecError> {
        let id = &self.order;
        let order = content_order(working, id)?;
        let mut escrow = managed_open_escrow(working, call, id)?;
        let price = std::mem::take(&mut escrow.locked);
        working.uncount_locked(price)?;
        let fee = fee(&order, price);
        let totals = &mut working.globals_mut().totals;
        totals.treasury = totals.treasury.checked_add(fee).ok_or(Rejection::AmountOverflow)?;
        let record = count_use(working, &order.content, &order.buyer, ImpactKind::Download, true)?;
        let earned = Earned::by_one(&record, Uftns(price.0.saturating_sub(fee.0)), &order.buyer);
        pay_royalties(working, &order.content, &earned)?;
        working.adjust_reputation(&order.seller, reputation::PAID, id)?;
        escrow.mark_released(0);
        part_paid(working, id, order);
        close(working, id, escrow, EscrowStatus::Settled)?;
        Ok(DeliveryAccepted { order: *id, price, fee })
    }
}

impl RateOrder {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<OrderRated, ExecError> {
        within(Field::Stars, u64::from(self.stars), 1, 5)?;
        let mut order = order(working, &self.order)?;
        if order.buyer != call.account {
            return Err(Rejection::NotOwner { what: Owned::Order, owner: order.buyer }.into());
        }
        if order.paid_parts == 0 {
            return Err(Rejection::Unknown(Missing::OrderPayment(self.order)).into());
        }
        if order.stars.is_some() {
            return Err(Rejection::AlreadyDone(Done::OrderRated).into());
        }
        order.stars = Some(self.stars);
        working.write(OrderRecord::key(&self.order), &order);
        let mut record: ListingRecord = working.must_read(&ListingRecord::key(&order.listing))?;
        record.stars = record.stars.saturating_add(u64::from(self.stars));
        record.ratings = record.ratings.saturating_add(1);
        working.write(ListingRecord::key(&order.listing), &record);
        working.adjust_reputation(&order.seller, reputation::rated(self.stars), &self.order)?;
        Ok(OrderRated { order: self.order, seller: order.seller, stars: self.stars })
    }
}
