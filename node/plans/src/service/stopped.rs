//! Access to the stored plans of a node that is not running. The caller must hold the lock of the
//! data directory.

use std::io;
use std::path::Path;

use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::api::PlanRow;

use super::store::Store;

/// The stored plans of a stopped node. Every method blocks.
pub struct StoredPlans(Store);

impl StoredPlans {
    /// Loads the plans, without the damaged ones.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        Store::open(data_dir).map(Self)
    }

    /// Returns the plans, without the fields that depend on the time and the policy.
    pub fn rows(&self) -> Vec<PlanRow> {
        self.0.all().iter().map(|record| record.row()).collect()
    }

    /// Removes a plan's approval and stops its schedule. Does not cancel its runs.
    ///
    /// # Errors
    /// Fails if the plan is unknown or the change cannot be stored.
    pub fn revoke(&self, plan: Hash) -> io::Result<()> {
        self.0.revoke(plan).map(drop).map_err(io::Error::other)
    }
}
