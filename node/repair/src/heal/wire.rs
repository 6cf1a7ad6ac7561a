//! Messages on the "heal" lane.

use std::time::Duration;

use mesh30k_api::heal::{HealCommand, HealStep};
use mesh30k_ledger::types::Scope;
use mesh30k_runtime::{lanes, requests};
use mesh30k_types::command::SignedCommand;

requests! {
    /// A heal request.
    pub enum HealRequest on lanes::HEAL {
        /// A dry run. It makes no changes, so any node may send it.
        DryRun { scope: Scope } -> Vec<HealStep>, within Duration::from_secs(5);
        /// Copies checkpoints and restarts programs.
        Order { signed: SignedCommand<HealCommand> } -> Vec<HealStep>,
            within Duration::from_secs(40);
    }
}

impl HealRequest {
    pub const fn scope(&self) -> Scope {
        match self {
            Self::DryRun { scope } => *scope,
            Self::Order { signed } => signed.order.scope,
        }
    }

    pub(super) const fn is_dry(&self) -> bool {
        matches!(self, Self::DryRun { .. })
    }
}
