//! Quota trading: temporary loans and permanent sales.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{QuotaLoan, QuotaOffer, moved};
use crate::features::quota;
use crate::outcome::DueEvent;
use crate::parameters::Parameter;
use crate::records::Due;
use crate::rejection::{Done, Field, Limit, Missing, Owned, Rejection, SelfAction, within};
use crate::types::{AccountId, Capabilities, Hash, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// Offers and running loans of one account's quota of one capability, at most.
pub const MAX_OFFERS: u32 = 32;
/// Periods of one loan, at most.
pub const MAX_LOAN_PERIODS: u32 = 366;

/// Offers the sender's quota for sale or loan, and locks it while the offer is open. The offer takes this transaction's
/// id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct OfferQuota {
    /// The capability that the quota applies to. Exactly one must be set.
    pub capability: Capabilities,
    /// Units per period. Must be positive and at most the tradeable amount.
    pub units: u64,
    /// Total price. May be zero.
    pub price: Uftns,
    /// Loan duration: 1 to [`MAX_LOAN_PERIODS`] periods, including the one in which the offer is accepted. Absent for a
    /// permanent sale.
    pub periods: Option<u32>,
}

/// Accepts a quota offer and pays its price.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct TakeQuota {
    pub offer: Hash,
}

/// Cancels a quota offer that has not been accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct WithdrawQuota {
    pub offer: Hash,
}

/// Rejects an account whose balance is below the minimum for trading quota.
fn may_trade(working: &WorkingState<'_>, account: &AccountId) -> Result<(), ExecError> {
    let needed = Uftns(working.parameter(Parameter::QuotaMinBalance));
    let balance = working.peek_account(account)?.map_or(Uftns::ZERO, |account| account.balance);
    if balance < needed {
        return Err(Rejection::Overdrawn { needed, balance }.into());
    }
    Ok(())
}

fn offer(working: &WorkingState<'_>, id: &Hash) -> Result<QuotaOffer, ExecError> {
    let unknown = Rejection::Unknown(Missing::QuotaOffer(*id));
    Ok(working.read(&QuotaOffer::key(id))?.ok_or(unknown)?)
}

/// Quota was offered.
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
#[error("{units} units of quota offered as {offer}")]
pub struct QuotaOffered {
    /// Offer id.
    pub offer: Hash,
    /// Units per period.
    pub units: u64,
}

/// Quota was lent or sold.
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
#[error(
    "{units} units of quota {} for {price}, offer {offer}",
    until.map_or_else(|| "bought".into(), |until| format!("borrowed until {until}"))
)]
pub struct QuotaTaken {
    pub offer: Hash,
    /// Units per period.
    pub units: u64,
    /// The amount paid.
    pub price: Uftns,
    /// End of the loan. Absent for a sale.
    pub until: Option<TimeMs>,
}

/// A quota offer was cancelled.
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
#[error("offer {offer} of {units} units of quota cancelled")]
pub struct QuotaWithdrawn {
    pub offer: Hash,
    /// Number of units released.
    pub units: u64,
}

impl OfferQuota {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<QuotaOffered, ExecError> {
        self.capability.must_be_one()?;
        within(Field::Units, self.units, 1, u64::MAX)?;
        if let Some(periods) = self.periods {
            within(Field::LoanPeriods, u64::from(periods), 1, u64::from(MAX_LOAN_PERIODS))?;
        }
        may_trade(working, &call.account)?;
        let mut record = quota::quota(working, &call.account, self.capability)?;
        if record.open >= MAX_OFFERS {
            let (what, max) = (Limit::QuotaOffers, u64::from(MAX_OFFERS));
            return Err(Rejection::TooMany { what, found: u64::from(record.open), max }.into());
        }
        let free = record.tradeable();
        if self.units > free {
            return Err(Rejection::QuotaShort { needed: self.units, free }.into());
        }
        record.offered = moved(record.offered, self.units, 0)?;
        record.open = record.open.saturating_add(1);
        quota::keep(working, &call.account, self.capability, &record);
        let offer = QuotaOffer {
            owner: call.account,
            capability: self.capability,
            units: self.units,
            price: self.price,
            periods: self.periods,
            lent: None,
        };
        working.write(QuotaOffer::key(&call.id), &offer);
        Ok(QuotaOffered { offer: call.id, units: self.units })
    }
}

impl TakeQuota {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<QuotaTaken, ExecError> {
        let mut offer = offer(working, &self.offer)?;
        if offer.owner == call.account {
            return Err(Rejection::SelfReference(SelfAction::TakeQuota).into());
        }
        if offer.lent.is_some() {
            return Err(Rejection::AlreadyDone(Done::QuotaLent).into());
        }
        may_trade(working, &call.account)?;
        working.debit(&call.account, offer.price)?;
        working.credit(&offer.owner, offer.price)?;
        let QuotaOffer { capability, units, .. } = offer;
        let mut owner = quota::quota(working, &offer.owner, capability)?;
        let mut taker = quota::quota(working, &call.account, capability)?;
        owner.offered = moved(owner.offered, 0, units)?;
        let key = QuotaOffer::key(&self.offer);
        let until = offer.periods.map(|periods| quota::end_of(working, periods));
        if let Some(until) = until {
            owner.lent = moved(owner.lent, units, 0)?;
            taker.borrowed = moved(taker.borrowed, units, 0)?;
            offer.lent = Some(QuotaLoan { borrower: call.account, until });
            working.write(key, &offer);
            working.schedule(until, &Due::QuotaLoanEnds(self.offer));
        } else {
            owner.allocated = moved(owner.allocated, 0, units)?;
            taker.allocated = moved(taker.allocated, units, 0)?;
            owner.open = owner.open.saturating_sub(1);
            working.remove(key);
        }
        quota::keep(working, &offer.owner, capability, &owner);
        quota::keep(working, &call.account, capability, &taker);
        Ok(QuotaTaken { offer: self.offer, units, price: offer.price, until })
    }
}

impl WithdrawQuota {
    pub(crate) fn apply(&self, working: &mut WorkingState<'_>, call: &Call<'_>) -> Result<QuotaWithdrawn, ExecError> {
        let offer = offer(working, &self.offer)?;
        if offer.owner != call.account {
            return Err(Rejection::NotOwner { what: Owned::QuotaOffer, owner: offer.owner }.into());
        }
        if offer.lent.is_some() {
            return Err(Rejection::AlreadyDone(Done::QuotaLent).into());
        }
        let mut record = quota::quota(working, &call.account, offer.capability)?;
        record.offered = moved(record.offered, 0, offer.units)?;
        record.open = record.open.saturating_sub(1);
        quota::keep(working, &call.account, offer.capability, &record);
        working.remove(QuotaOffer::key(&self.offer));
        Ok(QuotaWithdrawn { offer: self.offer, units: offer.units })
    }
}

/// A loan goes back, whatever its borrower has set aside: that is cut to what is left. Time that everything was frozen counts.
pub(crate) fn give_back(
    working: &mut WorkingState<'_>,
    id: &Hash,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let offer = offer(working, id)?;
    let Some(loan) = offer.lent else { return Ok(()) };
    let QuotaOffer { capability, units, .. } = offer;
    let mut owner = quota::quota(working, &offer.owner, capability)?;
    owner.lent = moved(owner.lent, 0, units)?;
    owner.open = owner.open.saturating_sub(1);
    quota::keep(working, &offer.owner, capability, &owner);
    let mut borrower = quota::quota(working, &loan.borrower, capability)?;
    borrower.borrowed = moved(borrower.borrowed, 0, units)?;
    quota::cut(working, &mut borrower, &loan.borrower, capability)?;
    quota::keep(working, &loan.borrower, capability, &borrower);
    working.remove(QuotaOffer::key(id));
    events.push(DueEvent::QuotaReturned { offer: *id, owner: offer.owner, borrower: loan.borrower, units });
    Ok(())
}
