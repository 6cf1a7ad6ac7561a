//! Impact score: an exponentially decaying measure of how much a content item is used.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Score added by one use, download or citation.
pub const IMPACT_OF_USE: u64 = 1_000;
/// Impact score at which a contribution earns half of the maximum bonus. Equals 100 uses in the current period.
pub const IMPACT_HALF: u64 = 100 * IMPACT_OF_USE;
/// A score loses 1/`LOSS` per period, rounded up. This gives a half-life of about three weeks.
const LOSS: u64 = 32;
/// Number of periods after which even the highest score has decayed to zero.
const MAX_AGE: u64 = 2_000;

/// A kind of event that raises a content item's impact.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImpactKind {
    /// The content ran as the WebAssembly module of a paid task part, or an account bought a use of it.
    Use,
    /// An order for the content was delivered.
    Download,
    /// A derived content item earned a payment.
    Citation,
}

/// Scores for uses, downloads and citations, each decaying per period.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
pub struct Impact {
    /// Score for uses, as of `period`.
    pub uses: u64,
    /// Score for downloads, as of `period`.
    pub downloads: u64,
    /// Score for citations, as of `period`.
    pub citations: u64,
    /// Period of the last update: block time / [`crate::types::PERIOD_MS`].
    pub period: u64,
}

impl Impact {
    /// Returns the scores decayed to `period`.
    #[must_use]
    pub fn at(self, period: u64) -> Self {
        let age = period.saturating_sub(self.period);
        Self {
            uses: aged(self.uses, age),
            downloads: aged(self.downloads, age),
            citations: aged(self.citations, age),
            period: period.max(self.period),
        }
    }

    /// Returns the scores at `period` with `times` events of one kind added.
    #[must_use]
    pub fn counted(self, kind: ImpactKind, period: u64, times: u64) -> Self {
        let mut counted = self.at(period);
        let score = match kind {
            ImpactKind::Use => &mut counted.uses,
            ImpactKind::Download => &mut counted.downloads,
            ImpactKind::Citation => &mut counted.citations,
        };
        *score = score.saturating_add(times.saturating_mul(IMPACT_OF_USE));
        counted
    }

    /// Returns the sum of the three scores, equally weighted.
    #[must_use]
    pub const fn score(self) -> u64 {
        self.uses.saturating_add(self.downloads).saturating_add(self.citations)
    }

    /// Returns the impact bonus, rounded down. The bonus approaches `highest` as the score grows, and is half of
    /// `highest` at a score of [`IMPACT_HALF`].
    #[must_use]
    pub fn share_of(self, highest: u64) -> u64 {
        let scaled = u128::from(highest).saturating_mul(u128::from(self.score()));
        let whole = u128::from(self.score()).saturating_add(u128::from(IMPACT_HALF));
        u64::try_from(scaled.checked_div(whole).unwrap_or(0)).unwrap_or(u64::MAX)
    }
}

fn aged(mut score: u64, periods: u64) -> u64 {
    for _ in 0..periods.min(MAX_AGE) {
        if score == 0 {
            break;
        }
        score = score.saturating_sub(score.div_ceil(LOSS));
    }
    score
}
