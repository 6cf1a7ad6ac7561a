//! When breakers open, as the ledger has it.

use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};

use super::Census;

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

    /// So many open sectors a mesh bears: what was voted, or a tenth of a smaller mesh, but always one.
    pub(super) fn open_sectors(&self, sectors: usize) -> usize {
        self.global_sectors.min(sectors / 10).max(1)
    }
}

/// All that the ledger says about health.
#[derive(Clone, Debug)]
pub struct HealthRules {
    pub thresholds: Thresholds,
    pub census: Census,
    /// False where one operator's signature is enough for everything, as on a local network.
    pub has_second_operator: bool,
}
