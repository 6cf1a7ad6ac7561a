//! The reputation record: a score based on an account's receipts and proven offences.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::half_lives::HalfLives;
use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, TimeMs};

/// The maximum score.
pub const REPUTATION_MAX: u32 = 1_000;
/// The initial score. All scores decay towards it.
pub const REPUTATION_START: u32 = 500;

/// An account's reputation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct ReputationRecord {
    /// The score, 0 to [`REPUTATION_MAX`], as of `updated_at`.
    pub score: u32,
    /// Time of the last change.
    pub updated_at: TimeMs,
    /// Id of the escrow or transaction that caused the last change.
    pub because: Hash,
    /// Start of the current half-life.
    pub ages_from: TimeMs,
}

impl ReputationRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cR";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

impl ReputationRecord {
    /// Returns the score at `now`. Each half-life halves its distance from the initial score.
    #[must_use]
    pub fn score_at(&self, now: TimeMs) -> u32 {
        HalfLives::between(self.ages_from, now).drift(self.score, REPUTATION_START)
    }

    /// Returns the record after adding `by` to the score, clamped to the valid range. Without a previous record, starts
    /// from the initial score.
    #[must_use]
    pub fn moved(before: Option<&Self>, by: i32, now: TimeMs, because: Hash) -> Self {
        let (score, since) = before.map_or((REPUTATION_START, now), |was| (was.score_at(now), was.ages_from));
        Self {
            score: score.saturating_add_signed(by).min(REPUTATION_MAX),
            updated_at: now,
            because,
            ages_from: HalfLives::between(since, now).end(since),
        }
    }
}
