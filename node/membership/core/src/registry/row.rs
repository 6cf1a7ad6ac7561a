//! Compact copies of the record fields used by query filters. Rows are stored contiguously, so a
//! query can reject most candidates without loading their records.

use mesh30k_ledger::types::{AgentClass, Region};

use super::{Capabilities, Query, Record, SortKey};
use crate::agent_state::{AgentState, EnergySource};

/// The filterable fields of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) capabilities: Capabilities,
    /// Index of the agent's host in the view's host list.
    pub(super) host: u32,
    pub(super) cluster: u32,
    pub(super) score: u16,
    pub(super) region: Region,
    pub(super) class: AgentClass,
    /// The reported state. The host may have timed out since.
    pub(super) state: AgentState,
    pub(super) is_green: bool,
}

impl Row {
    pub(super) fn new(record: &Record, host: u32) -> Self {
        Self {
            capabilities: record.capabilities,
            host,
            cluster: record.cluster.index,
            score: record.score,
            region: record.region,
            class: record.class,
            state: record.state,
            is_green: record.energy != EnergySource::Grid,
        }
    }

    /// Returns `true` if the row matches `query`, ignoring the state filter.
    pub(super) fn fits(&self, query: &Query) -> bool {
        self.capabilities.contains(query.capabilities)
            && query.class.is_none_or(|class| class == self.class)
            && query.max_score.is_none_or(|max| self.score <= max)
            && query.region.is_none_or(|region| region == self.region)
            && query
                .cluster
                .is_none_or(|cluster| cluster.index == self.cluster)
            && (!query.green || self.is_green)
    }
}

impl SortKey {
    pub(super) const COUNT: usize = 5;
    /// All sort keys, each at position [`Self::index`].
    pub(super) const ALL: [Self; Self::COUNT] = [
        Self::Score,
        Self::Impedance,
        Self::Price,
        Self::Reliability,
        Self::Drift,
    ];

    /// Returns the position in [`Self::ALL`].
    pub(super) const fn index(self) -> usize {
        match self {
            Self::Score => 0,
            Self::Impedance => 1,
            Self::Price => 2,
            Self::Reliability => 3,
            Self::Drift => 4,
        }
    }

    /// Returns the record's value for this sort key. Lower values sort first.
    pub(super) const fn key(self, record: &Record) -> u64 {
        match self {
            Self::Score => record.score as u64,
            Self::Impedance => record.z_us,
            Self::Price => record.price_uftns,
            Self::Reliability => u64::MAX.saturating_sub(record.expected_reliability_ppm() as u64),
            Self::Drift => record.drift_ppm as u64,
        }
    }
}
