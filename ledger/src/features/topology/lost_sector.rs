//! Recovery of a sector that has lost its quorum. Its voters cannot replace each other, so the
//! validators report it.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use thiserror::Error;

use super::{LostSectorRecord, SectorRecord, voters};
use crate::rejection::{Done, Field, Missing, Rejection, within};
use crate::types::{NodeId, Scope, SectorId};
use crate::working::{Call, ExecError, WorkingState};

/// A validator's report that it cannot reach a quorum of a sector's voters. It replaces the
/// validator's earlier report. When more than half of the validators agree, the lost voters are
/// replaced and the sector starts a new Raft group. Nodes send this operation automatically.
#[derive(
    Debug,
    Clone,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ReportLostSector {
    pub sector: SectorId,
    /// The current generation of the sector's Raft group.
    pub generation: u32,
    /// The voters that the validator cannot reach: at least half of the sector's voters.
    pub lost: BTreeSet<NodeId>,
}

/// A validator reported a lost sector.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Error,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[error(
    "{reports} validators report that sector {sector} has lost its quorum{}",
    if *is_reseated { "; it has new voters" } else { "" }
)]
pub struct LostSectorReported {
    pub sector: SectorId,
    /// Number of validators with a current report.
    pub reports: u64,
    /// Whether this report gave the sector new voters.
    pub is_reseated: bool,
}

impl ReportLostSector {
    pub(crate) fn apply(
        &self,
        working: &mut WorkingState<'_>,
        call: &Call,
    ) -> Result<LostSectorReported, ExecError> {
        if working.kind().is_membership_closed() {
            return Err(Rejection::NoHubs.into());
        }

        let validators = working.chain.validators.clone();
        let unknown = Rejection::Unknown(Missing::ValidatorAccount(call.account));
        let reporter = validators
            .0
            .iter()
            .find(|seat| seat.account == call.account)
            .ok_or(unknown)?
            .node;
        let sector = self.checked_sector(working)?;

        let key = LostSectorRecord::key(self.sector);
        let now = working.now;
        let mut record: LostSectorRecord = working.read(&key)?.unwrap_or_default();
        record.expire(now, &validators);
        record.reports.insert(reporter, (now, self.lost.clone()));
        let reports = record.reports.len() as u64;

        let lost = record.agreed(&sector.voters, validators.0.len());
        let is_reseated = lost.len() >= sector.fatal_losses();
        if is_reseated {
            voters::reseat(
                working,
                sector,
                &lost,
                &record.reports.keys().copied().collect(),
            )?;
            record.reports.clear();
        }

        working.write(key, &record);
        Ok(LostSectorReported {
            sector: self.sector,
            reports,
            is_reseated,
        })
    }

    /// Reads the sector, and checks that the report is about its current voters.
    fn checked_sector(&self, working: &WorkingState<'_>) -> Result<SectorRecord, ExecError> {
        let unknown = Rejection::UnknownScope(Scope::Sector(self.sector));
        let sector: SectorRecord = working
            .read(&SectorRecord::key(self.sector))?
            .ok_or(unknown)?;
        if sector.generation != self.generation {
            return Err(Rejection::AlreadyDone(Done::SectorReseated).into());
        }

        within(
            Field::LostVoters,
            self.lost.len() as u64,
            sector.fatal_losses() as u64,
            sector.voters.len() as u64,
        )?;
        match self.lost.iter().find(|node| !sector.voters.contains(node)) {
            Some(node) => Err(Rejection::NotVoter {
                node: *node,
                sector: self.sector,
            }
            .into()),
            None => Ok(sector),
        }
    }
}
