//! Starts a canary, and later widens it or rolls it back.

use std::collections::BTreeMap;

use super::{
    Canary, CanaryRecord, MAX_CANARY_MS, MAX_CANARY_SECTORS, MAX_RUNNING_CANARIES, MIN_CANARY_MS,
    running,
};
use crate::features::governance::kinds::parameters;
use crate::features::governance::{FailureReason, ProposalKind, ProposalStatus, lifecycle};
use crate::features::topology::SectorRecord;
use crate::outcome::DueEvent;
use crate::records::Due;
use crate::rejection::{Field, Rejection, within};
use crate::state::{StateError, keyspace};
use crate::types::{ProposalId, Scope};
use crate::working::{ExecError, WorkingState};

impl Canary {
    /// Rejects a canary that could not start now.
    pub(crate) fn check(&self, working: &WorkingState<'_>) -> Result<(), ExecError> {
        if let Some(change) = self
            .changes
            .iter()
            .find(|change| !change.parameter.is_tunable())
        {
            return Err(Rejection::NotTunable(change.parameter).into());
        }
        parameters::check(working, &self.changes)?;
        within(Field::MetricValue, self.bound, 1, self.metric.max_value())?;
        within(
            Field::CanaryDuration,
            self.duration_ms,
            MIN_CANARY_MS,
            MAX_CANARY_MS,
        )?;

        let named = self.sectors.len() as u64;
        within(Field::CanarySectors, named, 1, MAX_CANARY_SECTORS as u64)?;
        for sector in &self.sectors {
            working
                .get(&SectorRecord::key(*sector))?
                .ok_or(Rejection::UnknownScope(Scope::Sector(*sector)))?;
        }
        if named >= u64::from(working.globals().counters.next_sector.0) {
            return Err(Rejection::CanaryCoversMesh { sectors: named }.into());
        }

        let running = running::all(working)?;
        for other in running.iter().filter(|other| !other.is_superseded) {
            if let Some(sector) = other.canary.sectors.intersection(&self.sectors).next() {
                return Err(Rejection::CanaryOverlaps {
                    sector: *sector,
                    proposal: other.proposal,
                }
                .into());
            }
        }

        Ok(within(
            Field::Canaries,
            (running.len() as u64).saturating_add(1),
            0,
            MAX_RUNNING_CANARIES as u64,
        )?)
    }

    /// Starts the canary of a proposal.
    pub(crate) fn start(
        &self,
        working: &mut WorkingState<'_>,
        proposal: ProposalId,
    ) -> Result<(), ExecError> {
        let mut record = CanaryRecord {
            proposal,
            canary: self.clone(),
            started_at: working.now,
            reports: BTreeMap::new(),
            is_superseded: false,
        };
        record.follow_voters(|key| working.must_read(key))?;
        working.schedule(record.deadline(), &Due::DecideCanary(proposal));
        working.write(CanaryRecord::running_key(proposal), &record);
        Ok(())
    }
}

/// Widens a canary or rolls it back, if its result is certain.
pub(crate) fn decide(
    working: &mut WorkingState<'_>,
    id: ProposalId,
    events: &mut Vec<DueEvent>,
) -> Result<(), ExecError> {
    let Some(record) = load(working, id)? else {
        return Ok(());
    };
    let Some(mut decision) = record.decision(working.now) else {
        return Ok(());
    };

    working.remove(CanaryRecord::running_key(id));
    working.remove(keyspace::due(record.deadline(), &Due::DecideCanary(id)));
    working.write(CanaryRecord::decided_key(id), &record);

    let mut proposal = working.proposal(id)?;
    if decision.is_ok() {
        // Other parameters may have changed since the canary started, so check the combination
        // again.
        match parameters::check(working, &record.canary.changes) {
            Ok(()) => {
                running::supersede(working, &record.canary.changes)?;
                proposal.undo = Some(ProposalKind::Parameter(parameters::apply(
                    working,
                    &record.canary.changes,
                )));
            }
            Err(ExecError::Rejected(rejection)) => {
                decision = Err(FailureReason::Rejected(rejection))
            }
            Err(error) => return Err(error),
        }
    }

    let status = if decision.is_ok() {
        ProposalStatus::Executed
    } else {
        ProposalStatus::RolledBack
    };
    lifecycle::settle(working, &mut proposal, status, decision.err(), events)
}

/// Reads a running canary, with the current voters of its sectors.
pub(super) fn load(
    working: &WorkingState<'_>,
    id: ProposalId,
) -> Result<Option<CanaryRecord>, StateError> {
    let Some(mut record) = working.read::<CanaryRecord>(&CanaryRecord::running_key(id))? else {
        return Ok(None);
    };
    record.follow_voters(|key| working.must_read(key))?;
    Ok(Some(record))
}
