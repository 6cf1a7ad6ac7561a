//! The rates of a task's charges, and the reserve that an escrow holds to pay them.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::parameters::{Parameter, Parameters};
use crate::types::Uftns;

/// Reserve for a part's carbon charge, in ppm of its highest price. At the reference price, it
/// covers the most carbon-intensive grid on record.
pub const CARBON_RESERVE_PPM: u64 = 150_000;
/// Minimum reserve for a part's carbon charge, so that very cheap parts pay for their footprint
/// too.
pub const MIN_CARBON_RESERVE: Uftns = Uftns(5);

/// The rates for a task's charges. They are fixed when the escrow opens; later votes do not affect
/// them.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ChargeTerms {
    /// Price of a gram of CO2e, in uFTNS.
    pub carbon_price: u64,
    /// Premium in ppm of the base price. Zero if the requester's region is on the access list.
    pub premium_ppm: u64,
    /// Royalty for the listing that the escrow names, in ppm of the base price.
    pub royalty_ppm: u64,
}

/// The reserve that one part needs on top of its price.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reserve {
    /// Reserve for the premium on the full price.
    pub premium: Uftns,
    /// Reserve for the royalty on the full price.
    pub royalty: Uftns,
    /// Reserve for the carbon charge.
    pub carbon: Uftns,
}

impl ChargeTerms {
    /// Returns the current rates. `access` is true if the requester's attested region is on the
    /// access list.
    pub fn now(parameters: &Parameters, access: bool, royalty_ppm: u32) -> Self {
        Self {
            carbon_price: parameters.get(Parameter::CarbonPrice),
            premium_ppm: if access {
                0
            } else {
                parameters.get(Parameter::PremiumPpm)
            },
            royalty_ppm: royalty_ppm.into(),
        }
    }

    /// Returns the charge for a footprint in micrograms, rounded up.
    pub fn carbon(&self, carbon_ug: u64) -> Uftns {
        Uftns(self.carbon_price).share_rounded_up(carbon_ug)
    }

    /// Returns the reserve needed for a part that costs at most `price`.
    pub fn reserve(&self, price: Uftns) -> Reserve {
        let carbon = price
            .share_rounded_up(CARBON_RESERVE_PPM)
            .max(MIN_CARBON_RESERVE);
        Reserve {
            premium: price.share_rounded_up(self.premium_ppm),
            royalty: price.share(self.royalty_ppm),
            carbon: if self.carbon_price == 0 {
                Uftns::ZERO
            } else {
                carbon
            },
        }
    }
}

impl Reserve {
    /// Returns the sum of the three reserves.
    pub const fn total(&self) -> Uftns {
        self.premium
            .saturating_add(self.royalty)
            .saturating_add(self.carbon)
    }
}
