//! The content of a canary proposal.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

use super::Metric;
use crate::features::governance::ParameterChange;
use crate::types::{SectorId, SpanMs};

/// Maximum number of sectors in one canary.
pub const MAX_CANARY_SECTORS: usize = 16;
/// Maximum number of canaries that run at the same time.
pub const MAX_RUNNING_CANARIES: usize = 16;
/// Shortest measurement, in ms of block time.
pub const MIN_CANARY_MS: u64 = 5_000;
/// Longest measurement, in ms of block time: seven days.
pub const MAX_CANARY_MS: u64 = 604_800_000;

/// A change of tunable parameters that first runs in some sectors. The ledger then widens it or
/// rolls it back.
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
pub struct Canary {
    /// The new values. Every parameter must be tunable.
    pub changes: Vec<ParameterChange>,
    /// The sectors that try the change: 1 to [`MAX_CANARY_SECTORS`], and not all sectors of the
    /// mesh.
    // JSON input may repeat a sector, so the schema must not claim unique items.
    #[schemars(with = "Vec<SectorId>")]
    pub sectors: BTreeSet<SectorId>,
    /// The metric that decides the result.
    pub metric: Metric,
    /// The worst acceptable value of the metric, in its unit.
    pub bound: u64,
    /// Length of the measurement, [`MIN_CANARY_MS`] to [`MAX_CANARY_MS`].
    pub duration_ms: u64,
}

impl Canary {
    /// Returns how many sectors must be within the bound: more than half of the named ones.
    pub fn sectors_needed(&self) -> usize {
        (self.sectors.len() / 2).saturating_add(1)
    }

    /// Describes the canary: one line per change, and one for the condition.
    pub fn sentences(&self) -> Vec<String> {
        let sectors = self
            .sectors
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(", ");
        let noun = if self.sectors.len() == 1 {
            "sector"
        } else {
            "sectors"
        };

        let change = |ParameterChange { parameter, value }: &ParameterChange| {
            let value = parameter.format_value(*value);
            format!(
                "{parameter} = {value} in {noun} {sectors} for {}",
                SpanMs(self.duration_ms)
            )
        };

        let condition = format!(
            "widened if {} is {} in {} of {} {noun}, otherwise rolled back",
            self.metric,
            self.metric.format_bound(self.bound),
            self.sectors_needed(),
            self.sectors.len(),
        );
        self.changes.iter().map(change).chain([condition]).collect()
    }
}
