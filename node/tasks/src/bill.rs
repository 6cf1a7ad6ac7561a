//! Pricing of work done by attached agents. The host and the requester use the same calculation.

use mesh30k_ledger::features::escrow::FUEL_PER_UNIT;
use mesh30k_ledger::features::pricing::CapabilityRecord;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_tasks_core::attached::Usage;
use mesh30k_types::skill::Skill;

/// Ledger prices are in millionths of a uFTNS.
const PRICE_PER_UFTNS: u64 = 1_000_000;

/// The cost of one part at the agent's declared price.
#[derive(Clone, Copy, Debug)]
pub struct Bill {
    skill: Skill,
    /// The billed token counts. Set only for language models.
    pub(crate) usage: Option<Usage>,
    pub cost_uftns: u64,
}

impl Bill {
    /// Computes the cost of one answer. A language model is billed per token, with the token counts capped based on the
    /// input and output lengths. Other agents cost `price_uftns` per answer.
    pub fn new(
        skill: Skill,
        price_uftns: u64,
        claimed: Option<Usage>,
        input_bytes: usize,
        output_bytes: usize,
    ) -> Self {
        let usage = (skill == Skill::Infer).then(|| Usage::plausible(claimed, input_bytes, output_bytes));
        Self { skill, usage, cost_uftns: usage.map_or(price_uftns, |usage| usage.cost_uftns(price_uftns)) }
    }

    /// Returns the highest agent price that is affordable with `amount_uftns`.
    ///
    /// The amount must cover at least one task or, for a language model, all tokens of the input.
    pub(super) fn price_max_uftns(skill: Skill, amount_uftns: u64, input_bytes: usize) -> u64 {
        amount_uftns / Self::new(skill, 1, None, input_bytes, 0).cost_uftns.max(1)
    }

    /// Converts the cost to fuel at the ledger's current price. This is needed because the ledger calculates payments
    /// from fuel. The result is rounded up to a whole unit of work.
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
    use mesh30k_ledger::features::escrow::carbon_ug;
    use mesh30k_ledger::features::pricing::ChargeTerms;
    use mesh30k_sandbox::energy::class_power_mw;

    use super::*;

    #[test]
    fn max_inference_price_falls_with_input_size() {
        assert_eq!([0, 4_000, 400_000].map(|bytes| Bill::price_max_uftns(Skill::Infer, 500, bytes)), [500, 500, 5]);
        assert_eq!(Bill::price_max_uftns(Skill::Run, 500, 400_000), 500);
    }

    #[test]
    fn carbon_reserve_covers_slow_answers() {
        let terms = ChargeTerms { carbon_price: 100_000, ..ChargeTerms::default() };
        for (skill, seconds) in [(Skill::Infer, 600), (Skill::Run, 3_600), (Skill::Review, 3_600)] {
            let charge = terms.carbon(carbon_ug(class_power_mw(skill.class()) * seconds, 480_000, 0).unwrap());
            assert!(charge <= skill.carbon_reserve(), "{skill}: {charge}");
        }
    }
}
