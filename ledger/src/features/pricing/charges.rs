//! The reserve that an escrow holds on top of a part's price to pay its charges.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::content::{ContentRecord, max_royalty_ppm};
use crate::parameters::{Parameter, Parameters};
use crate::types::Uftns;

const PPM: u128 = 1_000_000;

/// Minimum reserve for a part's carbon charge, so that very cheap parts pay for their footprint too.
pub const MIN_CARBON_RESERVE: Uftns = Uftns(5);

/// The rates for a task's charges. They are fixed when the escrow opens; later votes do not affect them.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
pub struct ChargeTerms {
    /// Price of a gram of CO2e, in uFTNS.
    pub carbon_price: u64,
    /// Premium in ppm of the base price. Zero if the requester's region is on the access list.
    pub premium_ppm: u64,
    /// Maximum royalty for the task's WebAssembly module, in ppm of the base price.
    pub royalty_ppm: u64,
}

/// The reserve that one part needs on top of its price.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reserve {
    /// Reserve for the premium on the full price.
    pub premium: Uftns,
    /// Reserve for the module's maximum royalty.
    pub royalty: Uftns,
    /// Reserve for the carbon charge: `carbon_reserve_ppm` of the price.
    pub carbon: Uftns,
}

impl ChargeTerms {
    /// Returns the current rates. `access` is true if the requester's region is on the access list. `module` is the
    /// module's content record, if any.
    #[must_use]
    pub fn now(parameters: &Parameters, access: bool, module: Option<&ContentRecord>) -> Self {
        Self {
            carbon_price: parameters.get(Parameter::CarbonPrice),
            premium_ppm: if access { 0 } else { parameters.get(Parameter::PremiumPpm) },
            royalty_ppm: module.map_or(0, |content| max_royalty_ppm(content.royalty_ppm)),
        }
    }

    /// Returns the charge for a footprint, rounded up.
    #[must_use]
    pub fn carbon(&self, carbon_ug: u64) -> Uftns {
        amount(u128::from(carbon_ug).saturating_mul(u128::from(self.carbon_price)).div_ceil(PPM))
    }

    /// Returns the premium on a base price, rounded up.
    #[must_use]
    pub fn premium(&self, base: Uftns) -> Uftns {
        amount(u128::from(base.0).saturating_mul(u128::from(self.premium_ppm)).div_ceil(PPM))
    }

    /// Returns the maximum royalty on a base price, rounded up.
    #[must_use]
    pub fn royalty(&self, base: Uftns) -> Uftns {
        amount(u128::from(base.0).saturating_mul(u128::from(self.royalty_ppm)).div_ceil(PPM))
    }

    /// Returns the reserve needed for a part that costs at most `price`.
    #[must_use]
    pub fn reserve(&self, price: Uftns, parameters: &Parameters) -> Reserve {
        let share = u128::from(price.0).saturating_mul(u128::from(parameters.get(Parameter::CarbonReservePpm)));
        let is_free = price.is_zero() && self.carbon_price == 0;
        let carbon = if is_free { Uftns::ZERO } else { amount(share.div_ceil(PPM)).max(MIN_CARBON_RESERVE) };
        Reserve { premium: self.premium(price), royalty: self.royalty(price), carbon }
    }
}

impl Reserve {
    /// Returns the sum of the three reserves.
    #[must_use]
    pub const fn total(&self) -> Uftns {
        Uftns(self.premium.0.saturating_add(self.royalty.0).saturating_add(self.carbon.0))
    }
}

fn amount(value: u128) -> Uftns {
    Uftns(u64::try_from(value).unwrap_or(u64::MAX))
}
