//! Reverse auctions with sealed bids: the bidder with the lowest score gets the task, at the price it bid.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::{AuctionRecord, BidRecord, OpenedBid};
use crate::features::escrow::reserve::check_reserve;
use crate::features::escrow::{Escrow, EscrowStatus, MAX_ESCROW_MS};
use crate::features::reputation;
use crate::outcome::DueEvent;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::{Done, Field, Missing, Owned, Rejection, SelfAction, within};
use crate::types::{AccountId, Capabilities, EscrowId, Hash, PolicyTarget, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Bids of one auction, at most.
pub const MAX_BIDS: usize = 64;
/// Either phase lasts at least a second.
pub const MIN_PHASE_MS: u64 = 1_000;

/// Opens a sealed-bid auction for a task. The auction and the resulting escrow take this transaction's id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct OpenAuction {
    /// Task id, chosen by the opener. Receipts must match it.
    pub task: Hash,
    /// Hash of the wasm module to run.
    pub module: Hash,
    /// Maximum price. Higher bids are rejected.
    pub max_price: Uftns,
    /// Reserve for the carbon charge, premium and royalty, as in any escrow.
    pub reserve: Uftns,
    /// End of the bidding phase, at least [`MIN_PHASE_MS`] from now.
    pub commit_until: TimeMs,
    /// End of the reveal phase, at least [`MIN_PHASE_MS`] after the bidding phase.
    pub reveal_until: TimeMs,
    /// Deadline of the escrow: after the reveal phase, and at most a year from now.
    pub release_deadline: TimeMs,
}

/// Places a sealed bid by submitting its hash. The bidder posts a bond, which is forfeited if the bid is not revealed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct SealBid {
    pub auction: Hash,
    /// The hash that commits to the bid; see [`sealed_bid`].
    pub sealed: Hash,
}

/// Reveals the sender's sealed bid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct OpenBid {
    pub auction: Hash,
    /// Price for the whole task. Must be positive.
    pub price: Uftns,
    /// The bidder's predicted carbon footprint, in micrograms.
    pub carbon_ug: u64,
    /// The salt used to seal the bid.
    pub salt: Hash,
}

/// Returns the hash that commits to a bid. It covers the auction and the bidder, so another bidder cannot copy it.
#[must_use]
pub fn sealed_bid(auction: &Hash, bidder: &AccountId, price: Uftns, carbon_ug: u64, salt: &Hash) -> Hash {
    let parts: [&[u8]; 5] = [&auction.0, &bidder.0, &price.0.to_le_bytes(), &carbon_ug.to_le_bytes(), &salt.0];
    Hash::derive("mesh30k sealed bid v1", &parts)
}

/// An auction was opened.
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
#[error("auction {auction} opened, {locked} set aside")]
pub struct AuctionOpened {
    pub auction: Hash,
    /// The amount locked.
    pub locked: Uftns,
}

/// A sealed bid was placed.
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
#[error("bid on auction {auction} sealed with a bond of {bond}")]
pub struct BidSealed {
    pub auction: Hash,
    /// The bond that the bidder posted.
    pub bond: Uftns,
}

/// A bid was revealed.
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
#[error("bid of {price} on auction {auction} opened")]
pub struct BidOpened {
    pub auction: Hash,
    /// The bid price.
    pub price: Uftns,
}

impl OpenAuction {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<AuctionOpened, ExecError> {
        if self.max_price.is_zero() {
            return Err(Rejection::ZeroAmount.into());
        }
        let time = working.now;
        for (deadline, after) in [
            (self.commit_until, time),
            (self.reveal_until, self.commit_until),
            (self.release_deadline, self.reveal_until),
        ] {
            if deadline < after.plus_ms(MIN_PHASE_MS) {
                return Err(Rejection::DeadlinePassed { deadline, time: after.plus_ms(MIN_PHASE_MS) }.into());
            }
        }
        let latest = time.plus_ms(MAX_ESCROW_MS);
        if self.release_deadline > latest {
            return Err(Rejection::DeadlineTooFar { deadline: self.release_deadline, latest }.into());
        }
        working.must_be_allowed(PolicyTarget::of_module(self.module))?;
        let locked = self.max_price.checked_add(self.reserve).ok_or(Rejection::AmountOverflow)?;
        let terms = check_reserve(working, &call.account, self.max_price, self.reserve, &self.module)?;
        working.lock(&call.account, locked)?;
        let record = AuctionRecord {
            opener: call.account,
            task: self.task,
            module: self.module,
            max_price: self.max_price,
            reserve: self.reserve,
            terms,
            commit_until: self.commit_until,
            reveal_until: self.reveal_until,
            release_deadline: self.release_deadline,
            bids: BTreeMap::new(),
            bid_bond: Uftns(working.parameter(Parameter::BidBond)),
            closed: false,
            winner: None,
            won: None,
        };
        working.write(AuctionRecord::key(&call.id), &record);
        working.schedule(self.reveal_until, &Due::AuctionEnds(call.id));
        Ok(AuctionOpened { auction: call.id, locked })
    }
}

fn auction(working: &WorkingState<'_>, id: &Hash) -> Result<AuctionRecord, ExecError> {
    let unknown = Rejection::Unknown(Missing::Auction(*id));
    Ok(working.read(&AuctionRecord::key(id))?.ok_or(unknown)?)
}

impl SealBid {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<BidSealed, ExecError> {
        let mut record = auction(working, &self.auction)?;
        if record.opener == call.account {
            return Err(Rejection::SelfReference(SelfAction::Bid).into());
        }
        if working.now > record.commit_until {
            return Err(Rejection::DeadlinePassed { deadline: record.commit_until, time: working.now }.into());
        }
        if record.bids.contains_key(&call.account) {
            return Err(Rejection::AlreadyDone(Done::BidPlaced).into());
        }
        within(Field::Bids, (record.bids.len() as u64).saturating_add(1), 1, MAX_BIDS as u64)?;
        working.lock(&call.account, record.bid_bond)?;
        record.bids.insert(call.account, BidRecord { sealed: self.sealed, opened: None });
        let bond = record.bid_bond;
        working.write(AuctionRecord::key(&self.auction), &record);
        Ok(BidSealed { auction: self.auction, bond })
    }
}

impl OpenBid {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<BidOpened, ExecError> {
        if self.price.is_zero() {
            return Err(Rejection::ZeroAmount.into());
        }
        let mut record = auction(working, &self.auction)?;
        let (time, opens, ends) = (working.now, record.commit_until, record.reveal_until);
        if time <= opens {
            return Err(Rejection::TooEarly { from: opens, time }.into());
        }
        if record.closed || time > ends {
            return Err(Rejection::DeadlinePassed { deadline: ends, time }.into());
        }
        within(Field::Price, self.price.0, 1, record.max_price.0)?;
        let unknown = Rejection::Unknown(Missing::Bid(call.account));
        let bid = record.bids.get_mut(&call.account).ok_or(unknown)?;
        if bid.opened.is_some() {
            return Err(Rejection::AlreadyDone(Done::BidRevealed).into());
        }
        let expected = bid.sealed;
        let found = sealed_bid(&self.auction, &call.account, self.price, self.carbon_ug, &self.salt);
        if found != expected {
            return Err(Rejection::BidMismatch { found, expected }.into());
        }
        bid.opened = Some(OpenedBid { price: self.price, carbon_ug: self.carbon_ug });
        working.write(AuctionRecord::key(&self.auction), &record);
        Ok(BidOpened { auction: self.auction, price: self.price })
    }
}

/// Returns a bid's score in millionths of a uFTNS: price x carbon factor / (reputation x confidence). Lower is better.
/// The carbon factor is 1 + carbon cost / price. Reputation is in thousandths and confidence in millionths; a value of
/// zero counts as 1. The scale is fine enough that a bid that is better in one input and equal in the others always
/// scores lower.
#[must_use]
pub fn bid_score(bid: &OpenedBid, reputation: u32, confidence_ppm: u32, carbon_price: u64) -> u128 {
    let carbon = u128::from(bid.carbon_ug).saturating_mul(u128::from(carbon_price));
    let cost = u128::from(bid.price.0).saturating_mul(1_000_000).saturating_add(carbon);
    let trust = u128::from(reputation.max(1)).saturating_mul(u128::from(confidence_ppm.max(1)));
    cost.saturating_mul(1_000_000_000).checked_div(trust).unwrap_or(u128::MAX)
}

/// Closes an auction. Bonds of revealed bids are refunded, and the other bonds go to the treasury. The winning price
/// moves to a single-part escrow, and the rest is refunded to the opener. A freeze does not delay this, because waiting
/// benefits no party.
pub(crate) fn close(working: &mut WorkingState<'_>, id: &Hash, events: &mut Vec<DueEvent>) -> Result<(), ExecError> {
    let mut record = auction(working, id)?;
    // Bidders knew this one; what was voted since does not reorder them.
    let carbon_price = record.terms.carbon_price;
    let mut best: Option<(u128, AccountId, OpenedBid)> = None;
    for (bidder, bid) in std::mem::take(&mut record.bids) {
        let Some(opened) = bid.opened else {
            forfeit(working, record.bid_bond)?;
            working.adjust_reputation(&bidder, reputation::UNOPENED, id)?;
            continue;
        };
        working.unlock(&bidder, record.bid_bond)?;
        let (reputation, confidence_ppm) = (working.reputation(&bidder)?, working.confidence_ppm(&bidder)?);
        let entry = (bid_score(&opened, reputation, confidence_ppm, carbon_price), bidder, opened);
        // Bidders come in order of account, so that a tie goes to the lower one on every machine.
        if best.is_none_or(|best| entry.0 < best.0) {
            best = Some(entry);
        }
    }
    record.closed = true;
    record.winner = best.map(|(_, bidder, _)| bidder);
    record.won = best.map(|(_, _, bid)| bid);
    let price = record.won.map_or(Uftns::ZERO, |bid| bid.price);
    let limit = record.max_price.checked_add(record.reserve).ok_or(Rejection::AmountOverflow)?;
    let kept =
        if best.is_some() { price.checked_add(record.reserve).ok_or(Rejection::AmountOverflow)? } else { Uftns::ZERO };
    working.unlock(&record.opener, limit.checked_sub(kept).ok_or(Rejection::AmountOverflow)?)?;
    if best.is_some() {
        order(working, id, &record, price, kept);
    }
    events.push(DueEvent::AuctionClosed { auction: *id, winner: record.winner, price });
    working.write(AuctionRecord::key(id), &record);
    Ok(())
}

/// The escrow of the winner's part; its money is locked already.
fn order(working: &mut WorkingState<'_>, id: &EscrowId, record: &AuctionRecord, price: Uftns, locked: Uftns) {
    let escrow = Escrow {
        opener: record.opener,
        manager: record.opener,
        mandate: None,
        task: record.task,
        module: record.module,
        capability: Capabilities::COMPUTE,
        parts: 1,
        amount_per_part: price,
        reserve_per_part: record.reserve,
        terms: record.terms,
        locked,
        released: vec![0],
        released_parts: 0,
        release_deadline: record.release_deadline,
        frozen_ms_at_open: working.globals().frozen_ms_at(working.now),
        status: EscrowStatus::Open,
    };
    working.write(Escrow::key(id), &escrow);
    working.schedule(record.release_deadline, &Due::EscrowDeadline(*id));
}

fn forfeit(working: &mut WorkingState<'_>, amount: Uftns) -> Result<(), ExecError> {
    working.uncount_locked(amount)?;
    let totals = &mut working.globals_mut().totals;
    totals.treasury = totals.treasury.checked_add(amount).ok_or(Rejection::AmountOverflow)?;
    Ok(())
}

/// Whether this account may be paid from an escrow: one that an auction filled pays its winner alone.
pub(crate) fn check_winner(working: &WorkingState<'_>, escrow: &EscrowId, host: &AccountId) -> Result<(), ExecError> {
    let record: Option<AuctionRecord> = working.read(&AuctionRecord::key(escrow))?;
    match record.and_then(|record| record.winner) {
        Some(owner) if owner != *host => Err(Rejection::NotOwner { what: Owned::Order, owner }.into()),
        _ => Ok(()),
    }
}
