//! The record of a canary, and the rule that turns its reports into a result.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::{Canary, Metric};
use crate::features::governance::FailureReason;
use crate::features::topology::SectorRecord;
use crate::state::StateError;
use crate::state::keyspace::key;
use crate::types::{NodeId, ProposalId, SectorId, TimeMs};

/// Time that voters have to report after the measurement ends, in ms of block time.
pub const REPORT_WINDOW_MS: u64 = 300_000;

/// One voter's measurement of a canary's metric in one sector.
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
pub struct Measurement {
    /// The value, in the metric's unit.
    pub value: u64,
    /// Number of samples behind the value. A measurement below [`Metric::min_samples`] confirms
    /// nothing.
    pub samples: u64,
}

/// The result of a canary in one sector.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SectorVerdict {
    /// The result depends on voters that have not reported.
    Pending,
    /// A majority of the voters measured a value within the bound.
    Within,
    /// A majority can no longer confirm the bound, and a voter measured a value outside it.
    Outside,
    /// A majority can no longer confirm the bound, because the voters have too few samples.
    TooFewSamples,
}

/// Maps each voter of a sector to its measurement, or to `None` if it has not reported.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct SectorReports(pub BTreeMap<NodeId, Option<Measurement>>);

impl SectorReports {
    /// Returns the best value that a majority of the voters confirm, or `None` if no majority has
    /// enough samples.
    ///
    /// A majority measured this value or a better one, so a lying minority cannot improve it.
    pub fn value(&self, metric: Metric) -> Option<u64> {
        let mut best_first: Vec<u64> = self.values(metric).collect();
        best_first.sort_unstable();
        if metric.is_higher_better() {
            best_first.reverse();
        }
        best_first.get(self.0.len() / 2).copied()
    }

    /// Judges the sector against the canary's bound.
    pub fn verdict(&self, canary: &Canary) -> SectorVerdict {
        let (within, outside): (Vec<u64>, Vec<u64>) = self
            .values(canary.metric)
            .partition(|value| canary.metric.is_within(*value, canary.bound));
        let awaited = self.0.values().filter(|report| report.is_none()).count();
        let half = self.0.len() / 2;
        if within.len() > half {
            SectorVerdict::Within
        } else if within.len().saturating_add(awaited) > half {
            SectorVerdict::Pending
        } else if outside.is_empty() {
            SectorVerdict::TooFewSamples
        } else {
            SectorVerdict::Outside
        }
    }

    fn values(&self, metric: Metric) -> impl Iterator<Item = u64> + '_ {
        self.0
            .values()
            .flatten()
            .filter(move |report| report.samples >= metric.min_samples())
            .map(|report| report.value)
    }
}

/// A canary that has started. The record is kept after the decision, as its evidence.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct CanaryRecord {
    pub proposal: ProposalId,
    pub canary: Canary,
    /// The block time at which the sectors switched to the new values.
    pub started_at: TimeMs,
    /// The reports of each named sector.
    pub reports: BTreeMap<SectorId, SectorReports>,
    /// Whether a mesh-wide change of one of the parameters has ended the canary early.
    pub is_superseded: bool,
}

impl CanaryRecord {
    /// Key prefix of the running canaries.
    pub(crate) const RUNNING: &'static [u8] = b"gc";
    /// Key prefix of the decided canaries.
    pub(crate) const DECIDED: &'static [u8] = b"gk";

    pub(crate) fn running_key(proposal: ProposalId) -> Vec<u8> {
        key(Self::RUNNING, &[&proposal.0.to_be_bytes()])
    }

    pub(crate) fn decided_key(proposal: ProposalId) -> Vec<u8> {
        key(Self::DECIDED, &[&proposal.0.to_be_bytes()])
    }

    /// Returns the end of the measurement. Voters report from then on.
    pub const fn ends_at(&self) -> TimeMs {
        self.started_at.plus_ms(self.canary.duration_ms)
    }

    /// Returns the time at which the ledger decides without the missing reports.
    pub const fn deadline(&self) -> TimeMs {
        self.ends_at().plus_ms(REPORT_WINDOW_MS)
    }

    /// Adopts each sector's current voters. A new voter may still report, and a replaced voter's
    /// report is dropped.
    pub(crate) fn follow_voters(
        &mut self,
        read_sector: impl Fn(&[u8]) -> Result<SectorRecord, StateError>,
    ) -> Result<(), StateError> {
        for sector in &self.canary.sectors {
            let voters = read_sector(&SectorRecord::key(*sector))?.voters;
            let reports = self.reports.entry(*sector).or_default();
            reports.0 = voters
                .into_iter()
                .map(|voter| (voter, reports.0.get(&voter).copied().flatten()))
                .collect();
        }
        Ok(())
    }

    /// Returns `Ok` to widen the change, the reason to roll it back, or `None` if more reports can
    /// still decide.
    pub(super) fn decision(&self, now: TimeMs) -> Option<Result<(), FailureReason>> {
        if self.is_superseded {
            return Some(Err(FailureReason::CanarySuperseded));
        }

        let count = |verdict| {
            self.reports
                .values()
                .filter(|sector| sector.verdict(&self.canary) == verdict)
                .count()
        };
        let within = count(SectorVerdict::Within);
        let outside = count(SectorVerdict::Outside);
        let needed = self.canary.sectors_needed();

        if within >= needed {
            return Some(Ok(()));
        }
        if now < self.deadline() && within.saturating_add(count(SectorVerdict::Pending)) >= needed {
            return None;
        }

        let sectors = self.reports.len();
        Some(Err(if sectors.saturating_sub(outside) < needed {
            FailureReason::CanaryOutsideBound {
                outside: outside as u64,
                sectors: sectors as u64,
            }
        } else {
            FailureReason::CanaryUnconfirmed {
                within: within as u64,
                needed: needed as u64,
            }
        }))
    }
}
