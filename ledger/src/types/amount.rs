//! Token amounts, in millionths of an FTNS.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// An amount in millionths of an FTNS. It is an integer in JSON, displays as `12.500000 FTNS`, and
/// parses from `12.5` or `12.5FTNS`.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    std::hash::Hash,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
pub struct Uftns(pub u64);

/// Error parsing an amount.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AmountError {
    /// The text is not a number.
    #[error("amount `{0}` is not a number such as 12.5 or 12.5FTNS")]
    Malformed(String),
    /// The number has more than six decimal places.
    #[error("amount `{0}` has more than six decimals; the smallest amount is 0.000001 FTNS")]
    TooFine(String),
    /// The amount overflows a `u64`.
    #[error("amount `{0}` is more than 18446744073709.551615 FTNS")]
    TooLarge(String),
}

impl Uftns {
    /// The zero amount.
    pub const ZERO: Self = Self(0);
    /// Number of uFTNS in one FTNS.
    pub const PER_FTNS: u64 = 1_000_000;
    /// Number of decimal places.
    const PLACES: u8 = 6;

    /// Creates an amount from whole FTNS, saturating on overflow.
    pub const fn ftns(whole: u64) -> Self {
        Self(whole.saturating_mul(Self::PER_FTNS))
    }

    /// Returns the sum, or `None` on overflow.
    #[must_use]
    pub const fn checked_add(self, other: Self) -> Option<Self> {
        match self.0.checked_add(other.0) {
            Some(sum) => Some(Self(sum)),
            None => None,
        }
    }

    /// Returns the difference, or `None` if it would be negative.
    #[must_use]
    pub const fn checked_sub(self, other: Self) -> Option<Self> {
        match self.0.checked_sub(other.0) {
            Some(rest) => Some(Self(rest)),
            None => None,
        }
    }

    /// Returns the product, or `None` on overflow.
    #[must_use]
    pub const fn checked_mul(self, times: u64) -> Option<Self> {
        match self.0.checked_mul(times) {
            Some(product) => Some(Self(product)),
            None => None,
        }
    }

    /// Adds, stopping at the largest amount.
    #[must_use]
    pub const fn saturating_add(self, other: Self) -> Self {
        Self(self.0.saturating_add(other.0))
    }

    /// Subtracts, stopping at zero.
    #[must_use]
    pub const fn saturating_sub(self, other: Self) -> Self {
        Self(self.0.saturating_sub(other.0))
    }

    /// Returns `ppm` millionths of the amount, rounded down and saturating.
    pub fn share(self, ppm: u64) -> Self {
        Self(
            u64::try_from(
                u128::from(self.0)
                    .saturating_mul(ppm.into())
                    .div_euclid(1_000_000),
            )
            .unwrap_or(u64::MAX),
        )
    }

    /// Like [`Uftns::share`], but rounds up.
    pub fn share_rounded_up(self, ppm: u64) -> Self {
        Self(
            u64::try_from(
                u128::from(self.0)
                    .saturating_mul(ppm.into())
                    .div_ceil(1_000_000),
            )
            .unwrap_or(u64::MAX),
        )
    }

    /// Returns whether the amount is zero.
    pub const fn is_zero(self) -> bool {
        self.0 == 0
    }
}

impl fmt::Display for Uftns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whole = self.0.checked_div(Self::PER_FTNS).unwrap_or(0);
        let rest = self.0.checked_rem(Self::PER_FTNS).unwrap_or(0);
        write!(f, "{whole}.{rest:06} FTNS")
    }
}

impl FromStr for Uftns {
    type Err = AmountError;
    fn from_str(text: &str) -> Result<Self, AmountError> {
        let number = text.trim();
        let number = number.strip_suffix("FTNS").unwrap_or(number).trim_end();
        decimal(number, Self::PLACES).map(Self).map_err(|error| {
            let shown = text.chars().take(60).collect();
            match error {
                DecimalError::Malformed => AmountError::Malformed(shown),
                DecimalError::TooFine => AmountError::TooFine(shown),
                DecimalError::TooLarge => AmountError::TooLarge(shown),
            }
        })
    }
}

/// Error parsing a fixed-point decimal number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecimalError {
    /// The text is not digits with at most one decimal point.
    Malformed,
    /// The number has too many decimal places.
    TooFine,
    /// The number overflows a `u64`.
    TooLarge,
}

/// Parses a decimal number as an integer scaled by 10^`places`. Never rounds.
///
/// # Errors
/// Returns a [`DecimalError`] if the text is malformed, too precise or too large.
pub fn decimal(text: &str, places: u8) -> Result<u64, DecimalError> {
    let places = usize::from(places);
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let (whole, decimals) = match text.split_once('.') {
        Some((whole, decimals)) if is_digits(decimals) => (whole, decimals),
        Some(_) => return Err(DecimalError::Malformed),
        None => (text, ""),
    };
    if !is_digits(whole) {
        return Err(DecimalError::Malformed);
    }
    if decimals.len() > places {
        return Err(DecimalError::TooFine);
    }

    format!("{whole}{decimals:0<places$}")
        .parse()
        .map_err(|_| DecimalError::TooLarge)
}

/// Formats `value / 10^places` as a decimal without trailing zeros.
pub(crate) fn short_decimal(value: u64, places: u8) -> String {
    let unit = 10_u64.saturating_pow(places.into());
    let width = usize::from(places);
    let whole = value.checked_div(unit).unwrap_or(0);
    let fraction = value.checked_rem(unit).unwrap_or(0);
    format!("{whole}.{fraction:0width$}")
        .trim_end_matches('0')
        .trim_end_matches('.')
        .to_owned()
}

/// Formats a share in ppm, such as `33.4 %`.
pub(crate) fn percent(ppm: u64) -> String {
    format!("{} %", short_decimal(ppm, 4))
}
