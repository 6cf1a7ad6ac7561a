//! The full price of a task part: base price + carbon charge + premium + royalty - regional discount - green discount.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ChargeTerms;
use crate::parameters::{Parameter, Parameters};
use crate::types::Uftns;

const PPM: u128 = 1_000_000;

/// The fixed cost of handling a part, in units of work. A host may charge for it even if quota covers the part.
pub const PART_OVERHEAD_UNITS: u64 = 100;

/// The inputs for pricing one part of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PriceInput {
    /// Base price.
    pub base: Uftns,
    /// Limit on the sum of the premium, the royalty and the carbon charge.
    pub reserve: Uftns,
    /// Footprint in micrograms of CO2e.
    pub carbon_ug: u64,
    /// Renewable share of the host's energy, parts per million.
    pub renewable_ppm: u32,
    /// Royalty for the task's WebAssembly module, in parts per million of the base price.
    pub royalty_ppm: u64,
    /// The rates for the carbon charge, premium and royalty.
    pub terms: ChargeTerms,
    /// Whether the requester's region is attested and in the access list.
    pub access: bool,
    /// Funds available in the access fund.
    pub access_fund: Uftns,
    /// Funds available in the carbon pool.
    pub carbon_pool: Uftns,
}

/// The breakdown of a part's price.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
pub struct Price {
    /// Base price. The worker receives it minus `fee` and `withheld`.
    pub base: Uftns,
    /// Carbon charge, paid into the carbon pool.
    pub carbon: Uftns,
    /// Premium, paid into the access fund.
    pub premium: Uftns,
    /// Regional discount, paid from the access fund.
    pub discount: Uftns,
    /// Green discount for using renewable energy, paid from the carbon pool.
    pub green: Uftns,
    /// Total paid by the requester: base + carbon + premium + royalty - discount - green.
    pub total: Uftns,
    /// Charges that exceeded the part's reserve and were not paid.
    pub uncovered: Uftns,
    /// Discounts left unpaid because the access fund or the carbon pool had too little.
    pub unfunded: Uftns,
    /// Market fee on an order, deducted from the base price.
    pub fee: Uftns,
    /// Amount withheld from the base price because the worker retired too few carbon credits. Paid into the carbon
    /// pool.
    pub withheld: Uftns,
    /// Royalty for the owners of the WebAssembly module and of the content from which it is derived.
    pub royalty: Uftns,
}

impl Price {
    /// Returns the worker's payout: the base price minus the market fee and the amount withheld.
    #[must_use]
    pub const fn payout(&self) -> Uftns {
        Uftns(self.base.0.saturating_sub(self.fee.0).saturating_sub(self.withheld.0))
    }

    /// Formats the optional price components that are non-zero, each followed by a comma.
    pub(crate) fn extras(&self) -> String {
        let extras =
            [("to the market", self.fee), ("withheld for credits", self.withheld), ("of royalty", self.royalty)];
        let paid = extras.into_iter().filter(|(_, amount)| !amount.is_zero());
        paid.map(|(what, amount)| format!("{amount} {what}, ")).collect()
    }
}

/// Computes the price of a part.
///
/// Charges round up; discounts and royalties round down. Discounts shrink if the funds cannot pay them. If the reserve
/// is too small, the carbon charge is cut first, then the royalty. The host states the footprint, and must not be able
/// to displace the other charges with it.
#[must_use]
pub fn price(input: &PriceInput, parameters: &Parameters) -> Price {
    let get = |parameter| u128::from(parameters.get(parameter));
    let base = u128::from(input.base.0);
    let carbon_due = u128::from(input.terms.carbon(input.carbon_ug).0);
    let premium_due = if input.access { 0 } else { u128::from(input.terms.premium(amount(base)).0) };
    let discount_due = if input.access { share(base, get(Parameter::DiscountPpm)) } else { 0 };
    let royalty_due = share(base, u128::from(input.royalty_ppm));
    let green_ppm = share(get(Parameter::GreenPpm), u128::from(input.renewable_ppm));
    let green_due = share(base, green_ppm);

    // Cap the discounts at the base price, so that a requester never earns from a request.
    let discount = discount_due.min(u128::from(input.access_fund.0)).min(base);
    let green = green_due.min(u128::from(input.carbon_pool.0)).min(base.saturating_sub(discount));
    let reserve = u128::from(input.reserve.0);
    let premium = premium_due.min(reserve);
    let royalty = royalty_due.min(reserve.saturating_sub(premium));
    let carbon = carbon_due.min(reserve.saturating_sub(premium).saturating_sub(royalty));
    let charges = carbon.saturating_add(premium).saturating_add(royalty);
    let charges_due = carbon_due.saturating_add(premium_due).saturating_add(royalty_due);
    let total = base.saturating_add(charges).saturating_sub(discount).saturating_sub(green);
    Price {
        base: amount(base),
        carbon: amount(carbon),
        premium: amount(premium),
        discount: amount(discount),
        green: amount(green),
        total: amount(total),
        uncovered: amount(charges_due.saturating_sub(charges)),
        unfunded: amount(discount_due.saturating_add(green_due).saturating_sub(discount).saturating_sub(green)),
        fee: Uftns::ZERO,
        withheld: Uftns::ZERO,
        royalty: amount(royalty),
    }
}

/// Returns the base price of a part for which the host asks `asked`, if quota covers some of its `units`.
///
/// The covered units and the [overhead](PART_OVERHEAD_UNITS) cost at most `reference` each. The other units keep their
/// share of the asked price, rounded down. A host that asks no more than the reference price is always paid in full.
#[must_use]
pub fn quota_capped(asked: Uftns, units: u64, covered_units: u64, reference: Uftns) -> Uftns {
    let uncovered = u128::from(asked.0).saturating_mul(u128::from(units.saturating_sub(covered_units)));
    let uncovered = uncovered.checked_div(u128::from(units)).unwrap_or(0);
    let covered = u128::from(covered_units.saturating_add(PART_OVERHEAD_UNITS)).saturating_mul(u128::from(reference.0));
    asked.min(amount(uncovered.saturating_add(covered)))
}

fn share(of: u128, ppm: u128) -> u128 {
    of.saturating_mul(ppm).checked_div(PPM).unwrap_or(0)
}

fn amount(value: u128) -> Uftns {
    Uftns(u64::try_from(value).unwrap_or(u64::MAX))
}
