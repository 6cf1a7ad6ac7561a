//! The base fee: the price per unit of transaction weight. It rises gradually when blocks are full
//! and falls when they are empty.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::parameters::{Parameter, Parameters};
use crate::types::Uftns;

const MILLIONTHS: u128 = 1_000_000;
/// Damping divisor. The fee changes by at most 1/8 per block.
const DAMPING: u128 = 8;

/// The price per unit of weight, in millionths of a uFTNS. With whole uFTNS, a 1/8 adjustment of a
/// low price would round to zero.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
#[serde(transparent)]
pub struct BaseFee(pub u64);

impl BaseFee {
    /// Creates a base fee from whole uFTNS.
    pub const fn whole(uftns: u64) -> Self {
        Self(uftns.saturating_mul(1_000_000))
    }

    /// Returns the fee for `weight`, rounded up.
    pub fn fee(self, weight: u64) -> Uftns {
        let millionths = u128::from(self.0).saturating_mul(u128::from(weight));
        Uftns(u64::try_from(millionths.div_ceil(MILLIONTHS)).unwrap_or(u64::MAX))
    }

    /// Returns the next base fee after a block of this weight, using the EIP-1559 rule. The fee is
    /// unchanged at the target weight, rises by 1/8 at twice the target or more, and falls by 1/8
    /// after an empty block. The result is clamped to the parameter bounds.
    #[must_use]
    pub fn after(self, weight: u64, parameters: &Parameters) -> Self {
        Self(damped(
            self.0,
            weight,
            parameters.get(Parameter::TargetBlockWeight),
        ))
        .within(parameters)
    }

    /// Clamps the fee between `base_fee_uftns` and `base_fee_max_uftns`. The minimum wins if it
    /// exceeds the maximum.
    #[must_use]
    pub fn within(self, parameters: &Parameters) -> Self {
        let floor = Self::whole(parameters.get(Parameter::BaseFee));
        let ceiling = Self::whole(parameters.get(Parameter::BaseFeeMax)).max(floor);
        self.clamp(floor, ceiling)
    }
}

/// Adjusts a price according to usage. The price is unchanged at the target, rises by 1/8 at twice
/// the target or more, and falls by 1/8 with no usage.
fn damped(rate: u64, used: u64, target: u64) -> u64 {
    let rate = u128::from(rate);
    let target = u128::from(target).max(1);
    let used = u128::from(used).min(target.saturating_mul(2));
    let step = |apart: u128| {
        rate.saturating_mul(apart)
            .checked_div(target.saturating_mul(DAMPING))
            .unwrap_or(0)
    };

    let moved = match used.checked_sub(target) {
        Some(above) => rate.saturating_add(step(above)),
        None => rate.saturating_sub(step(target.saturating_sub(used))),
    };
    u64::try_from(moved).unwrap_or(u64::MAX)
}
