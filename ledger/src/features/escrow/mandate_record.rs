//! Tracking of the funds that each mandate has used.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use super::{MAX_MANDATE_MS, Mandate};
use crate::records::Due;
use crate::rejection::{MandateFlaw, Rejection};
use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, Uftns};
use crate::working::{ExecError, WorkingState};

/// A mandate's usage. The record exists from the mandate's first escrow until the mandate expires, and in a private
/// mesh for another [`MAX_MANDATE_MS`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct MandateRecord {
    /// Funds that are locked or spent.
    pub used: Uftns,
}

impl MandateRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cY";

    pub(crate) fn key(id: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&id.0])
    }
}

/// Checks that the mandate lets `spender` lock `amount` for `task`, and counts the amount. Returns the mandate's id.
pub(crate) fn draw(
    working: &mut WorkingState<'_>,
    mandate: &Mandate,
    spender: &AccountId,
    task: &Hash,
    amount: Uftns,
) -> Result<Hash, ExecError> {
    let terms = &mandate.terms;
    let context = working.chain.context;
    let latest = working.now.plus_ms(MAX_MANDATE_MS);
    let must = |holds: bool, flaw| if holds { Ok(()) } else { Err(Rejection::BadMandate(flaw)) };
    must(terms.spender == *spender, MandateFlaw::Spender(terms.spender))?;
    must(terms.task == *task, MandateFlaw::Task(terms.task))?;
    must(working.now < terms.expires, MandateFlaw::Expired(terms.expires))?;
    must(terms.expires <= latest, MandateFlaw::TooLong { expires: terms.expires, latest })?;
    let policy = working.account(&terms.payer)?.and_then(|account| account.policy);
    mandate.verify(&context, policy.as_ref()).map_err(Rejection::BadMandate)?;
    let id = terms.id(&context);
    let before: Option<MandateRecord> = working.read(&MandateRecord::key(&id))?;
    let used = before.unwrap_or_default().used;
    let left = Uftns(terms.limit.0.saturating_sub(used.0));
    if amount > left {
        return Err(Rejection::MandateExceeded { needed: amount, left, limit: terms.limit }.into());
    }
    working.write(MandateRecord::key(&id), &MandateRecord { used: Uftns(used.0.saturating_add(amount.0)) });
    if before.is_none() {
        working.schedule(terms.expires, &Due::MandateExpires(id));
    }
    Ok(id)
}

/// Deletes the record of an expired mandate, now or later.
///
/// In a private mesh, a wrong clock can expire a mandate, and block time goes back when the clock is corrected. Without
/// its record, the mandate would then have its whole limit again. The deletion therefore waits until the mandate
/// has expired on the correct clock, too.
pub(crate) fn expire(working: &mut WorkingState<'_>, id: &Hash) -> Result<(), ExecError> {
    if working.kind().is_private() {
        let delete_at = working.steady_now()?.plus_ms(MAX_MANDATE_MS);
        working.schedule(delete_at, &Due::DeleteMandate(*id));
    } else {
        working.remove(MandateRecord::key(id));
    }
    Ok(())
}

/// Changes the amount that a mandate has used, unless it has expired. Refunds lower it, and the value of the payer's
/// retired credits raises it when they offset a charge.
pub(super) fn adjust(
    working: &mut WorkingState<'_>,
    id: &Hash,
    change: impl Fn(Uftns) -> Uftns,
) -> Result<(), ExecError> {
    let key = MandateRecord::key(id);
    if let Some(MandateRecord { used }) = working.read(&key)? {
        working.write(key, &MandateRecord { used: change(used) });
    }
    Ok(())
}
