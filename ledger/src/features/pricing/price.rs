//! The full price of a task part: base price + carbon charge + premium + royalty - access discount.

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
    /// The discount that the requester may still receive today.
    pub allowance: Uftns,
}

/// The breakdown of a part's price.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
pub struct Price {
    /// Base price. The host receives all of it.
    pub base: Uftns,
    /// Carbon charge, paid into the carbon pool.
    pub carbon: Uftns,
    /// Premium, paid into the access fund.
    pub premium: Uftns,
    /// Royalty, paid to the seller of the program and to those of its parents.
    pub royalty: Uftns,
    /// Access discount, paid from the access fund.
    pub discount: Uftns,
    /// Total paid by the requester: base + carbon + premium + royalty - discount.
    pub total: Uftns,
    /// The part of the carbon charge that exceeded the reserve and was not paid.
    pub uncovered: Uftns,
    /// The part of the discount that exceeded the requester's allowance and was not paid.
    pub unfunded: Uftns,
}

impl Price {
    /// Returns what the part would cost a requester that also owns the host and the program: the net payment to the funds.
    #[must_use]
    pub const fn unrecoverable(&self) -> Uftns {
        self.carbon.saturating_add(self.premium).saturating_sub(self.discount)
    }
}

/// Computes the price of a part.
///
/// Charges round up; discounts and royalties round down. If the reserve is too small, the carbon charge is cut first.
#[must_use]
pub fn price(input: &PriceInput) -> Price {
    let PriceInput { base, reserve, carbon_ug, terms, allowance } = *input;
    let carbon_due = terms.carbon(carbon_ug);
    let discount_due = base.share(terms.discount_ppm).min(base);
    let premium = base.share_rounded_up(terms.premium_ppm).min(reserve);
    let royalty = base.share(terms.royalty_ppm).min(reserve.saturating_sub(premium));
    let carbon = carbon_due.min(reserve.saturating_sub(premium).saturating_sub(royalty));
    let discount = discount_due.min(allowance);
    Price {
        base,
        carbon,
        premium,
        royalty,
        discount,
        total: base.saturating_sub(discount).saturating_add(carbon).saturating_add(premium).saturating_add(royalty),
        uncovered: carbon_due.saturating_sub(carbon),
        unfunded: discount_due.saturating_sub(discount),
    }
}
