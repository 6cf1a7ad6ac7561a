//! Queries for a task's scheduling priority and price, and for the stake of its host.

use super::{
    Answer, State, account, attested_purpose, bond, emergencies, emergency, jail, listing, named,
    network_kind, node, parameters, regions, split_rejection, tip,
};
use crate::defence::Defence;
use crate::features::escrow::{
    Escrow, EscrowStatus, Mandate, TaskReceipt, TaskReport, false_receipt, mandate_record, release,
};
use crate::features::pricing::{ChargeTerms, Price, Reserve};
use crate::features::priority::SchedulingPriority;
use crate::features::staking::StakeRole;
use crate::features::topology::NodeRecord;
use crate::parameters::Parameter;
use crate::records::Regions;
use crate::rejection::Rejection;
use crate::state::keyspace;
use crate::types::{AccountId, Hash, Purpose, Uftns};
use crate::working::WorkingState;

/// Returns the funds that are locked for tasks in the first `limit` escrows. Unlike the ledger's
/// totals, this excludes starter grants and treasury streams.
pub fn locked_for_work(state: State<'_>, limit: usize) -> Answer<Uftns> {
    let escrows = named::<Escrow>(state, &[keyspace::ESCROWS], &[keyspace::ESCROWS], limit)?;
    let open = escrows
        .iter()
        .filter(|(_, escrow)| escrow.status == EscrowStatus::Open);
    Ok(Uftns(open.fold(0, |sum: u64, (_, escrow)| {
        sum.saturating_add(escrow.locked.0)
    })))
}

/// Returns whether `purpose` is honoured in the scheduling priority when `requester` declares it.
///
/// Declaring a purpose is free, so one that ranks above the default counts only if it is attested
/// for the requester. There are two exceptions: a private mesh, and disaster response from a region
/// with an emergency.
pub fn purpose_counts(state: State<'_>, requester: &AccountId, purpose: Purpose) -> Answer<bool> {
    let now = tip(state)?.time;
    Ok(
        !(purpose.needs_attestation() && Defence::AttestedPurpose.is_on())
            || (purpose == Purpose::DisasterResponse && has_emergency(state, requester)?)
            || network_kind(state)?.trusts_reports()
            || attested_purpose(state, requester, purpose)?.is_some_and(|until| now < until),
    )
}

/// Returns whether the account's attested region has an active emergency. In a private mesh an
/// emergency in any region counts, because its members are trusted and may work for any region.
fn has_emergency(state: State<'_>, id: &AccountId) -> Answer<bool> {
    let now = tip(state)?.time;
    if network_kind(state)?.trusts_reports() {
        let records = emergencies(state)?;
        return Ok(records.iter().any(|(_, record)| record.is_active(now)));
    }

    let Some(region) = account(state, id)?.and_then(|account| account.attested_region()) else {
        return Ok(false);
    };
    Ok(emergency(state, region)?.is_some_and(|record| record.is_active(now)))
}

/// Returns the inputs for the scheduling priority of a task that `requester` declared to have
/// `purpose`.
pub fn scheduling_priority(
    state: State<'_>,
    requester: &AccountId,
    purpose: Purpose,
    host: &NodeRecord,
) -> Answer<SchedulingPriority> {
    let lists = regions(state)?;
    let region = account(state, requester)?.and_then(|account| account.attested_region());
    Ok(SchedulingPriority {
        purpose: if purpose_counts(state, requester, purpose)? {
            purpose
        } else {
            Purpose::default()
        },
        access: lists.has_access(region),
        vulnerable: region.is_some_and(|region| lists.vulnerable_list.contains(&region)),
        emergency: has_emergency(state, requester)?,
        renewable_ppm: host.renewable_ppm,
    })
}

/// Returns the required reserve per part for an escrow that names `listed`. `price` is the maximum
/// price per part.
pub fn needed_reserve(
    state: State<'_>,
    requester: &AccountId,
    price: Uftns,
    listed: Option<Hash>,
) -> Answer<Reserve> {
    Ok(charge_terms(state, requester, listed, &regions(state)?)?.reserve(price))
}

/// Returns the rates that an escrow would get if `requester` opened it now.
pub fn charge_terms(
    state: State<'_>,
    requester: &AccountId,
    listed: Option<Hash>,
    regions: &Regions,
) -> Answer<ChargeTerms> {
    let region = account(state, requester)?.and_then(|account| account.attested_region());
    let access = regions.has_access(region);
    let listing = listed.map(|id| listing(state, &id)).transpose()?.flatten();
    let royalty_ppm = listing.map_or(0, |listing| listing.terms.royalty_ppm);
    Ok(ChargeTerms::now(&parameters(state)?, access, royalty_ppm))
}

/// Returns what a release of `report` would cost now, from an escrow whose amount is the report's
/// price and whose reserve is the total of [`needed_reserve`]. Returns `None` if the host is
/// unknown.
///
/// It does not validate the report. Each call assumes that the payer's unused retired credits are
/// all available for this report.
pub fn expected_price(
    state: State<'_>,
    payer: &AccountId,
    listing: Option<Hash>,
    report: &TaskReport,
) -> Answer<Option<Price>> {
    let Some(host) = node(state, report.host)? else {
        return Ok(None);
    };

    let regions = regions(state)?;
    let terms = charge_terms(state, payer, listing, &regions)?;
    let reserve = terms.reserve(report.price).total();

    let mut working = WorkingState::after_tip(state)?;
    let cost = release::cost(
        &mut working,
        payer,
        (terms, reserve),
        (report, &host),
        &regions,
    )?;
    Ok(Some(cost.price))
}

/// Checks that `mandate` lets `spender` lock `amount` for `task` at the time of the last block.
/// Returns `Ok(Err(..))` with the reason if it does not. The payer's balance is not checked.
pub fn check_mandate(
    state: State<'_>,
    mandate: &Mandate,
    spender: &AccountId,
    task: &Hash,
    amount: Uftns,
) -> Answer<Result<(), Rejection>> {
    let mut working = WorkingState::after_tip(state)?;
    let drawn = mandate_record::draw(&mut working, mandate, spender, task, amount);
    split_rejection(drawn.map(|_id| ()))
}

/// Returns the premium that `requester` did not pay on top of `price`, because its region is on the
/// access list.
///
/// The ledger does not record a waiver, so this uses the current rate and the current list.
pub fn waived_premium(state: State<'_>, requester: &AccountId, price: &Price) -> Answer<Uftns> {
    if price.base.is_zero() || !price.premium.is_zero() {
        return Ok(Uftns::ZERO);
    }
    let access = regions(state)?
        .has_access(account(state, requester)?.and_then(|account| account.attested_region()));
    let waived_ppm = if access {
        parameters(state)?.get(Parameter::PremiumPpm)
    } else {
        0
    };
    Ok(price.base.share_rounded_up(waived_ppm))
}

/// Returns the stake that an account is certain to lose for a false receipt. Unbonding stake is
/// slashed too, but is not counted here, because it may be released before the proof arrives.
pub fn host_bond(state: State<'_>, id: &AccountId) -> Answer<Uftns> {
    Ok(bond(state, id)?
        .and_then(|record| record.bonded.get(&StakeRole::Host).copied())
        .unwrap_or_default())
}

/// Returns whether an account is jailed at the time of the last block.
pub fn is_jailed(state: State<'_>, id: &AccountId) -> Answer<bool> {
    let Some(record) = jail(state, id)? else {
        return Ok(false);
    };
    Ok(record.is_in_force(tip(state)?.time))
}

/// Returns whether a host is liable for the receipt: it is signed by the current key of a
/// registered host, or by a retired key that is still slashable.
pub fn is_slashable_receipt(state: State<'_>, receipt: &TaskReceipt) -> Answer<bool> {
    let signer = false_receipt::signer(&WorkingState::after_tip(state)?, receipt);
    Ok(split_rejection(signer)?.is_ok())
}
