//! The validators' reports that a sector has lost its quorum.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

use crate::finality::ValidatorSet;
use crate::state::keyspace::key;
use crate::types::{NodeId, SectorId, TimeMs};

/// Time for which a report of a lost sector counts, in ms of block time. A validator repeats its
/// report while the sector stays lost, so that separate outages never add up to a majority.
pub const LOSS_REPORT_LIFETIME_MS: u64 = 90_000;

/// The reports on the current generation of a sector's Raft group.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct LostSectorRecord {
    /// Maps each validator to the time of its report and the voters that it could not reach.
    pub reports: BTreeMap<NodeId, (TimeMs, BTreeSet<NodeId>)>,
}

impl LostSectorRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"tL";

    pub(crate) fn key(sector: SectorId) -> Vec<u8> {
        key(Self::PREFIX, &[&sector.0.to_be_bytes()])
    }

    /// Drops old reports and those of former validators.
    pub(super) fn expire(&mut self, now: TimeMs, validators: &ValidatorSet) {
        self.reports.retain(|node, (at, _)| {
            now.since_ms(*at) < LOSS_REPORT_LIFETIME_MS && validators.get(*node).is_some()
        });
    }

    /// Returns the `voters` that more than half of the validators have reported.
    pub(super) fn agreed(&self, voters: &[NodeId], validators: usize) -> Vec<NodeId> {
        let reports_of = |voter: &NodeId| {
            self.reports
                .values()
                .filter(|(_, lost)| lost.contains(voter))
                .count()
        };
        voters
            .iter()
            .copied()
            .filter(|voter| reports_of(voter).saturating_mul(2) > validators)
            .collect()
    }
}
