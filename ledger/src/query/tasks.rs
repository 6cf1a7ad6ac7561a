//! Queries for a task's scheduling priority and price, and for the stake of its host.

use super::{
    Answer, State, account, bond, content, context, emergency, escrow, jail, named, node, parameter, parameters,
    purpose, quota, regions, tip,
};
use crate::features::escrow::{Escrow, EscrowStatus, TaskReceipt};
use crate::features::pricing::{ChargeTerms, Reserve};
use crate::features::purpose::{Purpose, SchedulingPriority};
use crate::features::staking::StakeRole;
use crate::features::topology::{NodeRecord, RetiredHostKeys};
use crate::parameters::Parameter;
use crate::state::{keyspace, read};
use crate::types::{AccountId, EscrowId, Hash, Uftns};

/// Returns the funds that are locked for tasks and orders in the first `limit` escrows. Unlike the ledger's totals,
/// this excludes starter grants and scheduled payments.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn locked_for_work(state: State<'_>, limit: usize) -> Answer<Uftns> {
    let escrows = named::<Escrow>(state, &[keyspace::ESCROWS], &[keyspace::ESCROWS], limit)?;
    let open = escrows.iter().filter(|(_, escrow)| escrow.status == EscrowStatus::Open);
    Ok(Uftns(open.fold(0, |sum: u64, (_, escrow)| sum.saturating_add(escrow.locked.0))))
}

/// Returns the inputs for a task's scheduling priority on a host. A task without a declared purpose counts as general
/// research.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn standing(state: State<'_>, task: &EscrowId, host: &NodeRecord) -> Answer<SchedulingPriority> {
    let purpose = purpose(state, task)?.map_or(Purpose::GeneralResearch, |record| record.in_force);
    let opener = escrow(state, task)?.map(|escrow| account(state, &escrow.opener)).transpose()?.flatten();
    let region = opener.and_then(|account| account.region.filter(|_| account.region_attested));
    let lists = regions(state)?;
    let now = tip(state)?.time;
    let declared = region.map(|region| emergency(state, region)).transpose()?.flatten();
    Ok(SchedulingPriority {
        purpose,
        access: region.is_some_and(|region| lists.access_list.contains(&region)),
        vulnerable: region.is_some_and(|region| lists.vulnerable_list.contains(&region)),
        emergency: declared.is_some_and(|record| record.is_in_force(now)),
        renewable_ppm: host.renewable_ppm,
        waited_ms: 0,
    })
}

/// Returns the required reserve per part for a task that runs `module`. `price` is the maximum price per part.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn needed_reserve(state: State<'_>, requester: &AccountId, price: Uftns, module: &Hash) -> Answer<Reserve> {
    let (parameters, regions) = (parameters(state)?, regions(state)?);
    let attested = account(state, requester)?.and_then(|account| account.attested_region());
    let access = attested.is_some_and(|region| regions.access_list.contains(&region));
    let module = content(state, module)?;
    Ok(ChargeTerms::now(&parameters, access, module.as_ref()).reserve(price, &parameters))
}

/// Returns the most that the escrow pays per unit of work, or `None` if it has no reserved or drawn quota left. See
/// [`quota_capped`](crate::features::pricing::quota_capped).
///
/// # Errors
/// Fails if the state cannot be read.
pub fn quota_price(state: State<'_>, id: &EscrowId) -> Answer<Option<Uftns>> {
    let Some(escrow) = escrow(state, id)? else { return Ok(None) };
    if !quota(state, &escrow.opener, escrow.capability)?.is_some_and(|record| record.reserved.contains_key(id)) {
        return Ok(None);
    }
    Ok(Some(Uftns(parameter(state, Parameter::TaskUnitPrice)?)))
}

/// Returns the stake that an account is certain to lose for a false receipt. Unbonding stake is slashed too, but is
/// not counted here, because it may be released before the proof arrives.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn host_bond(state: State<'_>, id: &AccountId) -> Answer<Uftns> {
    Ok(bond(state, id)?.and_then(|record| record.bonded.get(&StakeRole::Host).copied()).unwrap_or_default())
}

/// Returns whether an account is jailed at the time of the last block.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn is_jailed(state: State<'_>, id: &AccountId) -> Answer<bool> {
    let Some(record) = jail(state, id)? else { return Ok(false) };
    Ok(record.is_in_force(tip(state)?.time))
}

/// Returns whether the receipt is signed by its host's current key, or by a retired key that is still slashable.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn is_slashable_receipt(state: State<'_>, receipt: &TaskReceipt) -> Answer<bool> {
    let Some(host) = node(state, receipt.report.host)? else { return Ok(false) };
    let retired: RetiredHostKeys = read(state, &RetiredHostKeys::key(host.id))?.unwrap_or_default();
    let (context, now) = (context(state)?, tip(state)?.time);
    Ok(retired.slashable(host.host_key, now).any(|key| receipt.is_signed_by_host(&key, &context)))
}
