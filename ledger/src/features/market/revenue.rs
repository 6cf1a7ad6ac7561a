//! Paying a listing's revenue, and counting its use.

use super::{Item, Listing, Purchase};
use crate::features::pricing::Price;
use crate::movement::Reason;
use crate::rejection::Rejection;
use crate::types::{AccountId, Hash, Uftns};
use crate::working::{ExecError, WorkingState};

/// The share of a task's charges that counts towards a rating, in ppm. Carbon credits can return
/// the other half.
const LOST_CHARGES_PPM: u64 = 500_000;

/// Returns the royalty of a task that names this listing, in ppm. Rejects a listing that is not for
/// `module`.
pub(crate) fn royalty_ppm(
    working: &WorkingState<'_>,
    id: &Hash,
    module: &Hash,
) -> Result<u32, ExecError> {
    let listing = working.listing(id)?;
    match listing.item {
        Item::Program(content) if content.hash == *module => Ok(listing.terms.royalty_ppm),
        Item::Agent(_) => Ok(0),
        _ => Err(Rejection::WrongListing {
            listing: *id,
            module: *module,
        }
        .into()),
    }
}

/// Returns whether a part counts as a use of the listing: another account ran its program, or
/// called its agent.
fn is_use(listing: &Listing, requester: &AccountId, host: &AccountId) -> bool {
    *requester != listing.seller
        && (!matches!(listing.item, Item::Agent(_)) || *host == listing.seller)
}

/// Pays the royalty of a released receipt, and counts its `runs` as uses of the listing that its
/// escrow names. The requester may then rate the listing.
pub(crate) fn pay_runs(
    working: &mut WorkingState<'_>,
    id: &Hash,
    (requester, host): (&AccountId, &AccountId),
    price: &Price,
    runs: u32,
) -> Result<(), ExecError> {
    let mut listing = working.listing(id)?;
    let is_counted = is_use(&listing, requester, host);
    let uses = if is_counted { u64::from(runs) } else { 0 };

    let paid = if !matches!(listing.item, Item::Agent(_)) {
        distribute(working, &mut listing, price.royalty, Reason::Royalty, uses)?;
        price.royalty
    } else if is_counted {
        listing.impact.earned = listing.impact.earned.saturating_add(price.base);
        price.base
    } else {
        return Ok(());
    };

    if is_counted {
        listing.impact.runs = listing.impact.runs.saturating_add(uses);
        let lost = price.unrecoverable().share(LOST_CHARGES_PPM);
        let purchase = purchase_after(working, (id, &mut listing), requester, paid, lost)?;
        working.write(Purchase::key(requester, id), &purchase);
    }
    working.write(Listing::key(id), &listing);
    Ok(())
}

/// Counts `calls` as runs of a model and as citations of its parents, and pays the model's royalty
/// on `income` from the account `host`. Does nothing unless `id` is the listing of a model.
pub(crate) fn pay_model_calls(
    working: &mut WorkingState<'_>,
    id: &Hash,
    calls: u64,
    host: &AccountId,
    income: Uftns,
) -> Result<(), ExecError> {
    let listing: Option<Listing> = working.read(&Listing::key(id))?;
    let Some(mut listing) = listing.filter(|listing| matches!(listing.item, Item::Model(_))) else {
        return Ok(());
    };

    let royalty = income.share(listing.terms.royalty_ppm.into());
    if !royalty.is_zero() {
        working.debit(host, royalty, Reason::Royalty)?;
    }
    distribute(working, &mut listing, royalty, Reason::Royalty, calls)?;

    listing.impact.runs = listing.impact.runs.saturating_add(calls);
    working.write(Listing::key(id), &listing);
    Ok(())
}

/// Credits revenue to the listing's payees, rounded down, and the rest to its seller. Each payee
/// also gets `citations`. The caller stores the listing.
pub(super) fn distribute(
    working: &mut WorkingState<'_>,
    listing: &mut Listing,
    revenue: Uftns,
    seller_reason: Reason,
    citations: u64,
) -> Result<(), ExecError> {
    let mut rest = revenue;
    for payee in &listing.payees {
        let share = revenue.share(payee.ppm.into());
        rest = rest.checked_sub(share).ok_or(Rejection::AmountOverflow)?;
        let mut ancestor = working.listing(&payee.listing)?;
        ancestor.impact.citations = ancestor.impact.citations.saturating_add(citations);
        ancestor.impact.earned = ancestor.impact.earned.saturating_add(share);
        working.write(Listing::key(&payee.listing), &ancestor);
        working.credit(&payee.account, share, Reason::Royalty)?;
    }

    listing.impact.earned = listing.impact.earned.saturating_add(rest);
    working.credit(&listing.seller, rest, seller_reason)
}

/// Returns the buyer's record with one more payment, and counts a new buyer. The caller stores both
/// records.
pub(super) fn purchase_after(
    working: &WorkingState<'_>,
    (id, listing): (&Hash, &mut Listing),
    buyer: &AccountId,
    paid: Uftns,
    fees: Uftns,
) -> Result<Purchase, ExecError> {
    let before: Option<Purchase> = working.read(&Purchase::key(buyer, id))?;
    listing.impact.buyers = listing
        .impact
        .buyers
        .saturating_add(before.is_none().into());
    let before = before.unwrap_or_default();
    Ok(Purchase {
        paid: before.paid.saturating_add(paid),
        fees: before.fees.saturating_add(fees),
        ..before
    })
}
