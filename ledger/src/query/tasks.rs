//! Queries for a task's scheduling priority and required reserve.

use super::{Answer, State, account, content, emergency, escrow, parameters, purpose, regions, tip};
use crate::features::pricing::{ChargeTerms, Reserve};
use crate::features::purpose::{Purpose, SchedulingPriority};
use crate::features::topology::NodeRecord;
use crate::types::{AccountId, EscrowId, Hash, Uftns};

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
