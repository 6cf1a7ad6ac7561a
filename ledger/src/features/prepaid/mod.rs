//! Prepaid capacity: money that is set aside for one host, at a rate that the host fixed in advance.
//!
//! Buying from a host's [compute listing](crate::features::market::Item::Compute) creates a [`Prepaid`] record. Escrows
//! draw on it instead of on a balance, and can then pay only that host. The host is paid per part as usual, so it gains
//! nothing by refusing work. The owner can lend or resell a part, and gets back whatever is not spent.

pub(crate) mod operations;
mod record;

pub use record::{PREPAID_MS, Prepaid, PrepaidSource};

use crate::outcome::DueEvent;
use crate::records::Due;
use crate::rejection::{Missing, Owned, Rejection};
use crate::types::{AccountId, Hash, TimeMs, Uftns};
use crate::working::{Call, ExecError, WorkingState};

/// How long an escrow may outlive the capacity that funded it: two days.
const GRACE_MS: u64 = 2 * 24 * 3_600_000;

fn read(working: &WorkingState<'_>, id: &Hash) -> Result<Prepaid, ExecError> {
    Ok(working.read(&Prepaid::key(id))?.ok_or(Rejection::Unknown(Missing::Prepaid(*id)))?)
}

/// Reads capacity that `account` owns and has not lent, so that it may lend or sell it.
pub(crate) fn owned_prepaid(working: &WorkingState<'_>, id: &Hash, account: &AccountId) -> Result<Prepaid, ExecError> {
    let prepaid = read(working, id)?;
    match [prepaid.owner, prepaid.holder].into_iter().find(|other| other != account) {
        Some(owner) => Err(Rejection::NotOwner { what: Owned::Prepaid, owner }.into()),
        None => Ok(prepaid),
    }
}

/// Creates the sender's capacity on the node of `host`. The caller has already debited `amount`.
pub(crate) fn open(
    working: &mut WorkingState<'_>,
    call: &Call<'_>,
    host: &AccountId,
    rate: Uftns,
    amount: Uftns,
) -> Result<(), ExecError> {
    let owner = call.account;
    let host = working.own_node(host)?.id;
    let deadline = working.set_deadline(working.now.plus_ms(PREPAID_MS), &Due::PrepaidEnds(call.id));
    let prepaid = Prepaid { owner, holder: owner, lent_from: None, host, rate, left: amount, deadline };
    working.write(Prepaid::key(&call.id), &prepaid);
    working.count_locked(amount)
}

/// Moves `amount` of the seller's capacity into a new record that the sender owns.
pub(crate) fn resell(
    working: &mut WorkingState<'_>,
    call: &Call<'_>,
    from: &Hash,
    seller: &AccountId,
    amount: Uftns,
) -> Result<(), ExecError> {
    let source = take(working, from, owned_prepaid(working, from, seller)?, amount)?;
    let deadline = working.set_deadline(working.time_of(source.deadline), &Due::PrepaidEnds(call.id));
    let sold = Prepaid { owner: call.account, holder: call.account, left: amount, deadline, ..source };
    working.write(Prepaid::key(&call.id), &sold);
    Ok(())
}

/// Takes `amount` for an escrow of `opener`. Returns the escrow's source and its latest deadline.
pub(crate) fn draw(
    working: &mut WorkingState<'_>,
    id: &Hash,
    opener: &AccountId,
    amount: Uftns,
) -> Result<(PrepaidSource, TimeMs), ExecError> {
    let prepaid = read(working, id)?;
    if prepaid.holder != *opener {
        return Err(Rejection::NotOwner { what: Owned::Prepaid, owner: prepaid.holder }.into());
    }
    let Prepaid { owner, host, rate, deadline, .. } = take(working, id, prepaid, amount)?;
    Ok((PrepaidSource { id: *id, owner, host, rate }, working.time_of(deadline).plus_ms(GRACE_MS)))
}

/// Returns locked funds to the capacity `id`, or to the balance of its `owner` if it has ended.
pub(crate) fn refund(
    working: &mut WorkingState<'_>,
    id: Option<Hash>,
    owner: &AccountId,
    amount: Uftns,
) -> Result<(), ExecError> {
    let key = id.map(|id| Prepaid::key(&id));
    let prepaid: Option<Prepaid> = key.as_ref().map(|key| working.read(key)).transpose()?.flatten();
    let Some((key, prepaid)) = key.zip(prepaid) else { return working.unlock(owner, amount) };
    let left = prepaid.left.checked_add(amount).ok_or(Rejection::AmountOverflow)?;
    working.write(key, &Prepaid { left, ..prepaid });
    Ok(())
}

/// Ends capacity whose deadline has passed.
pub(crate) fn expire(working: &mut WorkingState<'_>, id: &Hash, events: &mut Vec<DueEvent>) -> Result<(), ExecError> {
    let Some(prepaid) = working.read::<Prepaid>(&Prepaid::key(id))? else { return Ok(()) };
    if working.has_passed(prepaid.deadline, &Due::PrepaidEnds(*id)) {
        close(working, id, &prepaid)?;
        events.push(DueEvent::PrepaidEnded { prepaid: *id, owner: prepaid.owner, amount: prepaid.left });
    }
    Ok(())
}

fn close(working: &mut WorkingState<'_>, id: &Hash, prepaid: &Prepaid) -> Result<(), ExecError> {
    working.remove(Prepaid::key(id));
    working.unschedule(prepaid.deadline.planned, &Due::PrepaidEnds(*id))?;
    refund(working, prepaid.lent_from, &prepaid.owner, prepaid.left)
}

/// Subtracts `amount` from a record and stores it. The amount still counts as locked.
fn take(working: &mut WorkingState<'_>, id: &Hash, prepaid: Prepaid, amount: Uftns) -> Result<Prepaid, ExecError> {
    // The record outlives its deadline if the due queue has a backlog.
    working.must_be_ahead(working.time_of(prepaid.deadline), TimeMs(u64::MAX))?;
    prepaid.must_cover(amount)?;
    let prepaid = Prepaid { left: prepaid.left.saturating_sub(amount), ..prepaid };
    working.write(Prepaid::key(id), &prepaid);
    Ok(prepaid)
}
