//! When breakers open, as the ledger has it.

use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};

/// A breaker opens when its number is exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Thresholds {
    /// Hosts of a cluster that failed within a minute.
    pub cluster_failures: usize,
    /// Hosts of a sector that failed within a minute.
    pub sector_failures: usize,
    /// Sectors whose breaker is open.
    pub global_sectors: usize,
}

impl Thresholds {
    /// What was voted.
    ///
    /// # Errors
    /// State that can't be read.
    pub fn read(state: &dyn StateRead) -> Result<Self, StateError> {
        let voted = query::parameters(state)?;
        let count = |parameter| usize::try_from(voted.get(parameter)).unwrap_or(usize::MAX);
        Ok(Self {
            cluster_failures: count(Parameter::BreakerCluster),
            sector_failures: count(Parameter::BreakerSector),
            global_sectors: count(Parameter::BreakerGlobal),
        })
    }
}
