//! What the work of an attached agent costs. Host and requester reckon it alike.

use mesh30k_core::attached::{Skill, Usage};
use mesh30k_ledger::features::escrow::FUEL_PER_UNIT;
use mesh30k_ledger::features::pricing::CapabilityRecord;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};

/// The ledger's prices are in millionths of a uFTNS.
const PRICE_PER_UFTNS: u64 = 1_000_000;

/// The cost of one part at its agent's own price.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bill {
    skill: Skill,
    /// The tokens that are charged, where tokens are.
    pub(crate) usage: Option<Usage>,
    pub(crate) cost_uftns: u64,
}

impl Bill {
    pub(crate) fn new(
        skill: Skill,
        price_uftns: u64,
        claimed: Option<Usage>,
        input_bytes: usize,
        output_bytes: usize,
    ) -> Self {
        let usage = (skill == Skill::Infer).then(|| Usage::plausible(claimed, input_bytes, output_bytes));
        Self { skill, usage, cost_uftns: usage.map_or(price_uftns, |usage| usage.cost_uftns(price_uftns)) }
    }

    /// The ledger pays by units of fuel: so much of it is worth the cost now, rounded up to a unit.
    pub(super) fn fuel(&self, state: &dyn StateRead) -> Result<u64, StateError> {
        let (now, parameters) = (query::tip(state)?.time, query::parameters(state)?);
        let record = query::capability(state, self.skill.capability())?;
        let price = record.unwrap_or_else(|| CapabilityRecord::new(now, &parameters)).at(now, &parameters).price;
        let units = if price == 0 { 1 } else { self.cost_uftns.saturating_mul(PRICE_PER_UFTNS).div_ceil(price) };
        Ok(units.max(1).saturating_mul(FUEL_PER_UNIT))
    }
}
