//! The record of a sector's attestations for one period.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use super::SectorRecord;
use crate::state::keyspace::key;
use crate::types::{Hash, NodeId, SectorId};

/// The digests that a sector attestation commits to.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct SectorDigests {
    /// Root hash of the sector's registry.
    pub registry_root: Hash,
    /// Head of the sector's conflict log.
    pub conflicts_head: Hash,
}

/// The attestations of a sector's voters for one period.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct SectorAttestationRecord {
    /// Maps each voter to its attested digests. An entry cannot be changed.
    pub reports: BTreeMap<NodeId, SectorDigests>,
    /// The voters that had not attested at the time of the latest attestation.
    pub missing: BTreeSet<NodeId>,
    /// The digests that a majority of voters attested. Immutable once set.
    pub anchored: Option<SectorDigests>,
    /// Maps each node to the number of voters that reported it offline.
    pub away: BTreeMap<NodeId, u32>,
}

impl SectorAttestationRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"ch";

    pub(crate) fn key(period: u64, sector: SectorId) -> Vec<u8> {
        key(
            Self::PREFIX,
            &[&period.to_be_bytes(), &sector.0.to_be_bytes()],
        )
    }

    /// Returns the sector's voters that have not attested.
    pub(super) fn missing_voters(&self, sector: &SectorRecord) -> BTreeSet<NodeId> {
        sector
            .voters
            .iter()
            .copied()
            .filter(|voter| !self.reports.contains_key(voter))
            .collect()
    }

    /// Tallies a voter's list of offline nodes. Call it after recording the voter's attestation.
    ///
    /// Returns `(node, is_offline)` for each node whose status has just reached a majority.
    /// `agentless` lists the voters without agents, which belong to no sector.
    ///
    /// Decides nothing if the record holds the report of a former voter, which a final record can.
    /// Otherwise that voter's seat would count twice.
    pub(super) fn count_offline(
        &mut self,
        away: &BTreeSet<NodeId>,
        sector: &SectorRecord,
        agentless: &[NodeId],
    ) -> Vec<(NodeId, bool)> {
        if self
            .reports
            .keys()
            .any(|node| !sector.voters.contains(node))
        {
            return Vec::new();
        }

        let reports = self.reports.len() as u64;
        let voters = sector.voters.len() as u64;
        // Each report adds one to a count, so check whether this report was the one that reached
        // the majority.
        let is_decided = |agreeing: u64| {
            agreeing.saturating_mul(2) > voters
                && agreeing.saturating_sub(1).saturating_mul(2) <= voters
        };

        let mut decided = Vec::new();
        for node in sector.nodes.iter().chain(agentless) {
            let is_away = away.contains(node);
            if is_away {
                let count = self.away.entry(*node).or_default();
                *count = count.saturating_add(1);
            }

            let away_reports = self.away.get(node).map_or(0, |count| u64::from(*count));
            let agreeing = if is_away {
                away_reports
            } else {
                reports.saturating_sub(away_reports)
            };
            if is_decided(agreeing) {
                decided.push((*node, is_away));
            }
        }
        decided
    }
}
