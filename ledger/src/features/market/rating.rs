//! Ratings, weighted by what the buyers paid in fees.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::Uftns;

/// The weight of the neutral rating with which every listing starts in the ranking.
const PRIOR: Uftns = Uftns::ftns(1);
const NEUTRAL_STARS: u64 = 3;

/// The sum of a listing's ratings.
///
/// Each rating weighs as much as the buyer paid and cannot get back, even by buying from itself and
/// selling the carbon credits that it earns. A forged rating therefore costs at least its weight.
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
pub struct Rating {
    /// Number of buyers that have rated the listing.
    pub count: u64,
    /// The sum of their weights.
    pub weight: Uftns,
    /// The sum of stars x weight in uFTNS.
    pub weighted_stars: u64,
}

impl Rating {
    /// Returns the weighted mean in thousandths of a star, or `None` if there is no rating.
    pub fn mean_milli(&self) -> Option<u64> {
        let mean = u128::from(self.weighted_stars)
            .saturating_mul(1_000)
            .checked_div(self.weight.0.into())?;
        u64::try_from(mean).ok()
    }

    /// Returns the score for ranking search results, in thousandths of a star. It is the Bayesian
    /// average with a prior of three stars that weighs 1 FTNS, so cheap ratings barely move it.
    pub fn rank_milli(&self) -> u64 {
        let weighted_stars = self
            .weighted_stars
            .saturating_add(PRIOR.0.saturating_mul(NEUTRAL_STARS));
        let weight = Uftns(self.weight.0.saturating_add(PRIOR.0));
        Self {
            count: self.count,
            weight,
            weighted_stars,
        }
        .mean_milli()
        .unwrap_or(0)
    }

    /// Adds a rating. Returns `None` on overflow.
    pub(super) fn with(self, stars: u8, weight: Uftns) -> Option<Self> {
        Some(Self {
            count: self.count.checked_add(1)?,
            weight: self.weight.checked_add(weight)?,
            weighted_stars: self
                .weighted_stars
                .checked_add(weight.0.checked_mul(stars.into())?)?,
        })
    }

    /// Removes an earlier rating.
    pub(super) fn without(self, stars: u8, weight: Uftns) -> Self {
        Self {
            count: self.count.saturating_sub(1),
            weight: Uftns(self.weight.0.saturating_sub(weight.0)),
            weighted_stars: self
                .weighted_stars
                .saturating_sub(weight.0.saturating_mul(stars.into())),
        }
    }
}
