//! Messages on the "heal" lane.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_api::heal::HealCommand;
use mesh30k_ledger::types::Scope;
use mesh30k_types::command::SignedCommand;

/// A heal request. The response is a list of steps.
#[derive(Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Request {
    /// A dry run. It makes no changes, so any node may send it.
    DryRun(Scope),
    Order(SignedCommand<HealCommand>),
}

impl Request {
    pub const fn scope(&self) -> Scope {
        match self {
            Self::DryRun(scope) => *scope,
            Self::Order(signed) => signed.order.scope,
        }
    }

    pub(super) const fn is_dry(&self) -> bool {
        matches!(self, Self::DryRun(_))
    }
}
