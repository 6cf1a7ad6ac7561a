//! Tracking of the funds that each mandate has used.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::{MAX_MANDATE_MS, Mandate, MandateTerms};
use crate::records::Due;
use crate::rejection::{MandateFlaw, Rejection};
use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, TimeMs, Uftns, period_of};
use crate::working::{ExecError, WorkingState};

/// A mandate's usage. The record exists from the mandate's first escrow until the mandate expires,
/// and in a private mesh for another [`MAX_MANDATE_MS`].
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct MandateRecord {
    /// Funds that are locked or spent.
    pub used: Uftns,
    /// The expiry time from the mandate's terms.
    pub expires: TimeMs,
}

impl MandateRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cY";

    pub(crate) fn key(id: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0])
    }
}

/// Key prefix of the empty records that mark a day as closed. A day is closed once the record of a
/// mandate that expired on it has been deleted.
///
/// A clock that goes back would make such a mandate valid again, with its whole limit. A mandate
/// without a record is therefore rejected if it expires on a closed day.
pub(crate) const CLOSED_DAY_PREFIX: &[u8] = b"cD";

fn closed_day_key(expires: TimeMs) -> Vec<u8> {
    key(CLOSED_DAY_PREFIX, &[&period_of(expires).to_be_bytes()])
}

/// Checks that the mandate lets `spender` lock `amount` for `task`, and counts the amount. Returns
/// the mandate's id.
pub(crate) fn draw(
    working: &mut WorkingState<'_>,
    mandate: &Mandate,
    spender: &AccountId,
    task: &Hash,
    amount: Uftns,
) -> Result<Hash, ExecError> {
    let terms = &mandate.terms;
    let context = working.chain.context;
    if let Some(flaw) = flaw_of(terms, spender, task, working.now) {
        return Err(Rejection::BadMandate(flaw).into());
    }

    let policy = working
        .account(&terms.payer)?
        .and_then(|account| account.policy);
    mandate
        .verify(&context, policy.as_ref())
        .map_err(Rejection::BadMandate)?;

    let id = terms.id(&context);
    let before: Option<MandateRecord> = working.read(&MandateRecord::key(&id))?;
    let may_be_deleted = before.is_none() && working.get(&closed_day_key(terms.expires))?.is_some();
    if may_be_deleted {
        return Err(Rejection::BadMandate(MandateFlaw::Expired(terms.expires)).into());
    }

    let used = before.map_or(Uftns::ZERO, |record| record.used);
    let left = Uftns(terms.limit.0.saturating_sub(used.0));
    if amount > left {
        return Err(Rejection::MandateExceeded {
            needed: amount,
            left,
            limit: terms.limit,
        }
        .into());
    }

    let after = MandateRecord {
        used: Uftns(used.0.saturating_add(amount.0)),
        expires: terms.expires,
    };
    working.write(MandateRecord::key(&id), &after);
    if before.is_none() {
        working.schedule(terms.expires, &Due::MandateExpires(id));
    }
    Ok(id)
}

/// Checks whether the terms let `spender` pay for `task` at time `now`. Returns the flaw if not.
fn flaw_of(
    terms: &MandateTerms,
    spender: &AccountId,
    task: &Hash,
    now: TimeMs,
) -> Option<MandateFlaw> {
    let expires = terms.expires;
    let latest = now.plus_ms(MAX_MANDATE_MS);
    if terms.spender != *spender {
        Some(MandateFlaw::Spender(terms.spender))
    } else if terms.task != *task {
        Some(MandateFlaw::Task(terms.task))
    } else if now >= expires {
        Some(MandateFlaw::Expired(expires))
    } else if expires > latest {
        Some(MandateFlaw::TooLong { expires, latest })
    } else {
        None
    }
}

/// Schedules the deletion of an expired mandate's record.
///
/// A wrong clock can expire a mandate, and block time goes back when the clock is corrected. The
/// deletion waits for [`MAX_MANDATE_MS`], so that the mandate can then still be used.
pub(crate) fn expire(working: &mut WorkingState<'_>, id: &Hash) -> Result<(), ExecError> {
    let delete_at = working.steady_now()?.plus_ms(MAX_MANDATE_MS);
    working.schedule(delete_at, &Due::DeleteMandate(*id));
    Ok(())
}

/// Deletes the record of a mandate, and closes the day of its expiry.
pub(crate) fn delete(working: &mut WorkingState<'_>, id: &Hash) -> Result<(), ExecError> {
    let Some(MandateRecord { expires, .. }) = working.read(&MandateRecord::key(id))? else {
        return Ok(());
    };
    if period_of(working.now) <= period_of(expires) {
        // The clock has gone back. Closing this day would reject the new mandates that expire on
        // it.
        working.schedule(expires, &Due::MandateExpires(*id));
    } else {
        working.remove(MandateRecord::key(id));
        working.write(closed_day_key(expires), &());
    }
    Ok(())
}

/// Changes the amount that a mandate has used, unless it has expired. Refunds lower it, and the
/// value of the payer's retired credits raises it when they offset a charge.
pub(super) fn adjust(
    working: &mut WorkingState<'_>,
    id: &Hash,
    change: impl Fn(Uftns) -> Uftns,
) -> Result<(), ExecError> {
    let key = MandateRecord::key(id);
    if let Some(record) = working.read::<MandateRecord>(&key)? {
        working.write(
            key,
            &MandateRecord {
                used: change(record.used),
                ..record
            },
        );
    }
    Ok(())
}
