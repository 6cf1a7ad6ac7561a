//! The full price of a task part: base price + carbon charge + premium + royalty.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ChargeTerms;
use crate::types::Uftns;

/// The inputs for pricing one part of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PriceInput {
    /// The price in the host's receipt.
    pub base: Uftns,
    /// Limit on the sum of the premium, the royalty and the carbon charge.
    pub reserve: Uftns,
    /// The footprint that retired credits do not offset, in micrograms of CO2e.
    pub carbon_ug: u64,
    pub terms: ChargeTerms,
}

/// The breakdown of a part's price.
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
pub struct Price {
    /// Base price. The host receives all of it.
    pub base: Uftns,
    /// Carbon charge, paid into the carbon pool.
    pub carbon: Uftns,
    /// Premium, paid into the treasury.
    pub premium: Uftns,
    /// Royalty, paid to the seller of the program and to those of its parents.
    pub royalty: Uftns,
    /// Total paid by the requester: base + carbon + premium + royalty.
    pub total: Uftns,
    /// The part of the carbon charge that exceeded the reserve and was not paid.
    pub uncovered: Uftns,
}

impl Price {
    /// Returns what the part would cost a requester that also owns the host and the program: the
    /// payment to the funds.
    pub const fn unrecoverable(&self) -> Uftns {
        self.carbon.saturating_add(self.premium)
    }
}

/// Computes the price of a part.
///
/// Charges round up; royalties round down. If the reserve is too small, the carbon charge is cut
/// first.
pub fn price(input: &PriceInput) -> Price {
    let PriceInput {
        base,
        reserve,
        carbon_ug,
        terms,
    } = *input;
    let carbon_due = terms.carbon(carbon_ug);
    let premium = base.share_rounded_up(terms.premium_ppm).min(reserve);
    let royalty = base
        .share(terms.royalty_ppm)
        .min(reserve.saturating_sub(premium));
    let carbon = carbon_due.min(reserve.saturating_sub(premium).saturating_sub(royalty));

    Price {
        base,
        carbon,
        premium,
        royalty,
        total: base
            .saturating_add(carbon)
            .saturating_add(premium)
            .saturating_add(royalty),
        uncovered: carbon_due.saturating_sub(carbon),
    }
}
