//! Queries for grid intensities, hosts' locations, emergencies and credit holders.

use super::{
    Answer, State, account, keyed, network_kind, node, node_of_account, owned, regions, tip, zone,
};
use crate::features::carbon::{CreditRecord, Intensity, IntensityRecord, Location};
use crate::features::emergency::{Emergency, EmergencyRecord};
use crate::features::topology::NodeRecord;
use crate::state::{decode_record, read};
use crate::types::{AccountId, ElectedRole, Region, Zone};
use crate::working::WorkingState;

/// Maximum number of zones or regions in a list. Electricity Maps has about 350 zones.
const PLACES_MAX: usize = 4_096;

/// Returns the intensity that the ledger applies to a zone at the time of the tip.
pub fn intensity(state: State<'_>, zone: Zone) -> Answer<Intensity> {
    Intensity::select(zone, &regions(state)?, tip(state)?.time, |key| {
        read(state, key)
    })
}

/// Returns the grid in which the ledger places a node.
pub fn location(state: State<'_>, node: &NodeRecord) -> Answer<Location> {
    let country = account(state, &node.account)?.and_then(|account| account.attested_region());
    Ok(Location::of(node, zone(state, node.id)?, country))
}

/// Returns the country against which a requester's savings are computed: its attested country, or
/// else in a private mesh the country of its node. `None` stands for the mean of all countries.
pub fn baseline_region(state: State<'_>, requester: &AccountId) -> Answer<Option<Region>> {
    let attested = account(state, requester)?.and_then(|account| account.attested_region());
    if attested.is_some() || !network_kind(state)?.trusts_reports() {
        return Ok(attested);
    }
    let Some(id) = node_of_account(state, requester)? else {
        return Ok(None);
    };
    Ok(node(state, id)?.map(|record| record.region))
}

/// Returns the zones on which an oracle has ever reported, with their records.
pub fn reported_zones(state: State<'_>) -> Answer<Vec<(Zone, IntensityRecord)>> {
    let records = keyed::<16, _>(state, IntensityRecord::PREFIX, &[], PLACES_MAX)?;
    records
        .into_iter()
        .map(|(name, record)| Ok((decode_record(&name, &name)?, record)))
        .collect()
}

/// Returns a region's emergencies, counting only the unexpired signals of the current oracles.
pub fn emergency(state: State<'_>, region: Region) -> Answer<Option<EmergencyRecord>> {
    let stored: Option<EmergencyRecord> = read(state, &EmergencyRecord::key(region))?;
    let Some(mut record) = stored else {
        return Ok(None);
    };
    let working = WorkingState::after_tip(state)?;
    let oracles = working.holders(ElectedRole::Oracle)?;
    record.recount(&working, &oracles, tip(state)?.time);
    Ok(Some(record))
}

/// Returns the number of oracles that must signal an emergency.
pub fn signals_needed(state: State<'_>) -> Answer<u64> {
    let working = WorkingState::after_tip(state)?;
    let oracles = working.holders(ElectedRole::Oracle)?;
    Ok(Emergency::signals_needed(&working, oracles.len()) as u64)
}

/// Like [`emergency`], for every region that has a record. A record is empty if none of its signals
/// counts.
pub fn emergencies(state: State<'_>) -> Answer<Vec<(Region, EmergencyRecord)>> {
    let working = WorkingState::after_tip(state)?;
    let oracles = working.holders(ElectedRole::Oracle)?;
    let now = tip(state)?.time;
    let mut records = Vec::new();
    for (name, mut record) in
        keyed::<2, EmergencyRecord>(state, EmergencyRecord::PREFIX, &[], PLACES_MAX)?
    {
        record.recount(&working, &oracles, now);
        records.push((decode_record(&name, &name)?, record));
    }
    Ok(records)
}

/// Returns up to `limit` accounts that hold or have retired credits, ordered by account id.
pub fn credit_accounts(state: State<'_>, limit: usize) -> Answer<Vec<(AccountId, CreditRecord)>> {
    owned(state, CreditRecord::PREFIX, &[], limit)
}
