//! Calibration: how accurately a bidder predicted the carbon emissions of its work.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::reputation::half_lives::HalfLives;
use crate::state::keyspace::key;
use crate::types::{AccountId, EscrowId, TimeMs};

/// Confidence in a bidder whose predictions are always exact.
pub const CONFIDENCE_MAX_PPM: u32 = 1_000_000;
/// Initial confidence, to which every record decays. Equivalent to always being wrong by a factor of two.
pub const CONFIDENCE_START_PPM: u32 = 500_000;
/// Confidence in a bidder that is always wrong by a factor of ten or more. A lower floor would exclude it permanently.
pub const CONFIDENCE_MIN_PPM: u32 = 100_000;
/// EWMA smoothing: a new prediction has weight `1 / MEMORY`.
const MEMORY: u64 = 8;
/// Micrograms added to both the predicted and the reported value, so that tiny differences (about 10 ms of CPU time)
/// barely affect the result.
const GRAIN_UG: u128 = 10;

/// The accuracy of one account's carbon predictions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct CalibrationRecord {
    /// Exponentially weighted moving average of [`agreement_ppm`], clamped to the confidence bounds, as of
    /// `updated_at`.
    pub confidence_ppm: u32,
    /// Time of the last update.
    pub updated_at: TimeMs,
    /// The order that caused the last update.
    pub because: EscrowId,
    /// Number of predictions counted.
    pub predictions: u64,
    /// The time from which decay is measured.
    pub ages_from: TimeMs,
}

impl CalibrationRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cP";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

/// The smaller of what was expected and what was stated over the larger, rounded down; a million when they are the same. Too high costs
/// what too low does.
#[must_use]
pub fn agreement_ppm(expected_ug: u64, stated_ug: u64) -> u32 {
    let of = |ug: u64| u128::from(ug).saturating_add(GRAIN_UG);
    let (low, high) = (of(expected_ug.min(stated_ug)), of(expected_ug.max(stated_ug)));
    let ppm = low.saturating_mul(u128::from(CONFIDENCE_MAX_PPM)).checked_div(high).unwrap_or(0);
    u32::try_from(ppm).unwrap_or(CONFIDENCE_MAX_PPM)
}

impl CalibrationRecord {
    /// The confidence at a later time: each half-life takes half of what it is away from the start.
    #[must_use]
    pub fn confidence_at(&self, now: TimeMs) -> u32 {
        HalfLives::between(self.ages_from, now).drift(self.confidence_ppm, CONFIDENCE_START_PPM)
    }

    /// Returns the record updated with one more prediction. An account without a record starts at the initial
    /// confidence.
    #[must_use]
    pub fn with(before: Option<&Self>, agreement_ppm: u32, now: TimeMs, because: EscrowId) -> Self {
        let (confidence, since) =
            before.map_or((CONFIDENCE_START_PPM, now), |was| (was.confidence_at(now), was.ages_from));
        let kept = u64::from(confidence).saturating_mul(MEMORY.saturating_sub(1));
        let mean = kept.saturating_add(u64::from(agreement_ppm)).checked_div(MEMORY).unwrap_or(0);
        let mean = u32::try_from(mean).unwrap_or(CONFIDENCE_MAX_PPM);
        Self {
            confidence_ppm: mean.clamp(CONFIDENCE_MIN_PPM, CONFIDENCE_MAX_PPM),
            updated_at: now,
            because,
            predictions: before.map_or(0, |was| was.predictions).saturating_add(1),
            ages_from: HalfLives::between(since, now).end(since),
        }
    }
}
