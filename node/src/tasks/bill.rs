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

    /// The highest price of an agent that `amount_uftns` pays: once at least, and a model for reading all of the input.
    pub(super) fn price_max_uftns(skill: Skill, amount_uftns: u64, input_bytes: usize) -> u64 {
        amount_uftns / Self::new(skill, 1, None, input_bytes, 0).cost_uftns.max(1)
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

#[cfg(test)]
mod tests {
    use mesh30k_execution::energy::class_power_mw;
    use mesh30k_ledger::features::escrow::carbon_ug;
    use mesh30k_ledger::features::pricing::ChargeTerms;

    use super::*;

    #[test]
    fn no_model_reads_a_book_for_the_price_of_a_page() {
        assert_eq!([0, 4_000, 400_000].map(|bytes| Bill::price_max_uftns(Skill::Infer, 500, bytes)), [500, 500, 5]);
        assert_eq!(Bill::price_max_uftns(Skill::Run, 500, 400_000), 500);
    }

    #[test]
    fn the_carbon_of_a_slow_answer_is_reserved_for() {
        let terms = ChargeTerms { carbon_price: 100_000, ..ChargeTerms::default() };
        for (skill, seconds) in [(Skill::Infer, 600), (Skill::Run, 3_600), (Skill::Review, 3_600)] {
            let charge = terms.carbon(carbon_ug(class_power_mw(skill.class()) * seconds, 480_000, 0).unwrap());
            assert!(charge <= skill.carbon_reserve(), "{skill}: {charge}");
        }
    }
}
