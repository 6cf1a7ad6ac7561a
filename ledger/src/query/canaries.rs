//! Canaries, and the parameter values that they put in force in their sectors.

use std::collections::BTreeMap;

use super::{Answer, State, list};
use crate::features::governance::canary::{CanaryRecord, MAX_RUNNING_CANARIES};
use crate::parameters::Parameters;
use crate::state::{keyspace, read, read_or_corrupt};
use crate::types::{ProposalId, SectorId, TimeMs};

/// The canary that one sector runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SectorCanary {
    pub proposal: ProposalId,
    /// The end of the measurement. The values stay in force until the ledger decides.
    pub ends_at: TimeMs,
    /// The mesh-wide parameters with the canary's changes applied.
    pub parameters: Parameters,
}

/// Lists the canaries that are not decided yet, oldest proposal first.
pub fn running_canaries(state: State<'_>) -> Answer<Vec<CanaryRecord>> {
    let mut running: Vec<CanaryRecord> =
        list(state, CanaryRecord::RUNNING, &[], MAX_RUNNING_CANARIES)?;
    for record in &mut running {
        record.follow_voters(|key| read_or_corrupt(state, key))?;
    }
    Ok(running)
}

/// Returns a proposal's canary, running or decided, or `None` if it never started.
pub fn canary(state: State<'_>, proposal: ProposalId) -> Answer<Option<CanaryRecord>> {
    match running_canaries(state)?
        .into_iter()
        .find(|record| record.proposal == proposal)
    {
        Some(record) => Ok(Some(record)),
        None => read(state, &CanaryRecord::decided_key(proposal)),
    }
}

/// Returns the canary of each sector that runs one. All other sectors use the mesh-wide parameters.
pub fn sector_canaries(state: State<'_>) -> Answer<BTreeMap<SectorId, SectorCanary>> {
    let running: Vec<CanaryRecord> = list(state, CanaryRecord::RUNNING, &[], MAX_RUNNING_CANARIES)?;
    let mut sectors = BTreeMap::new();
    for record in running.into_iter().filter(|record| !record.is_superseded) {
        let mut parameters: Parameters = read_or_corrupt(state, keyspace::PARAMETERS)?;
        parameters.extend(
            record
                .canary
                .changes
                .iter()
                .map(|change| (change.parameter, change.value)),
        );

        let canary = SectorCanary {
            proposal: record.proposal,
            ends_at: record.ends_at(),
            parameters,
        };
        sectors.extend(
            record
                .canary
                .sectors
                .into_iter()
                .map(|sector| (sector, canary.clone())),
        );
    }
    Ok(sectors)
}
