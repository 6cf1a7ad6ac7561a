//! What travels on lane "heal".

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_api::heal::HealOrder;
use mesh30k_core::order::SignedOrder;
use mesh30k_ledger::types::Scope;

/// Answered with a list of steps.
#[derive(Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) enum Request {
    /// Changes nothing, so any node may ask.
    DryRun(Scope),
    Order(SignedOrder<HealOrder>),
}

impl Request {
    pub(crate) const fn scope(&self) -> Scope {
        match self {
            Self::DryRun(scope) => *scope,
            Self::Order(signed) => signed.order.scope,
        }
    }

    pub(super) const fn is_dry(&self) -> bool {
        matches!(self, Self::DryRun(_))
    }
}
