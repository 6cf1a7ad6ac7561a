//! Circuit breaker thresholds, read from the ledger.

use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};

use super::HostWeights;

/// Limits above which a circuit breaker opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// A cluster's breaker opens if more than this many of its hosts fail within a minute.
    pub cluster_failures: usize,
    /// A sector's breaker opens if more than this many of its hosts fail within a minute.
    pub sector_failures: usize,
    /// Maximum number of open sector breakers before the global breaker opens.
    pub global_sectors: usize,
}

impl Thresholds {
    /// Reads the thresholds from the ledger's governance parameters.
    pub fn read(state: &dyn StateRead) -> Result<Self, StateError> {
        let voted = query::parameters(state)?;
        let count = |parameter| usize::try_from(voted.get(parameter)).unwrap_or(usize::MAX);
        Ok(Self {
            cluster_failures: count(Parameter::BreakerCluster),
            sector_failures: count(Parameter::BreakerSector),
            global_sectors: count(Parameter::BreakerGlobal),
        })
    }

    /// Returns the maximum number of open sector breakers before the global breaker opens. This is
    /// the lesser of the governance limit and a tenth of the sectors, but at least one.
    pub(super) fn open_sectors(&self, sectors: usize) -> usize {
        self.global_sectors.min(sectors / 10).max(1)
    }
}

/// The inputs to health monitoring that come from the ledger.
#[derive(Clone, Debug)]
pub struct HealthRules {
    pub thresholds: Thresholds,
    pub census: HostWeights,
    /// `false` if a single operator's signature is always sufficient, as on a local testnet.
    pub has_second_operator: bool,
}
