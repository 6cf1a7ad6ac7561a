//! Carbon records: reported intensities, savings and credits.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use crate::state::keyspace::key;
use crate::types::{AccountId, Hash, Region, TimeMs};

/// A region's grid carbon intensity as reported by oracles.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct IntensityRecord {
    /// Current intensity in milligrams of CO2e per kilowatt-hour.
    pub mg_per_kwh: u64,
    /// Time of the last median computation, or `None` if there has been none. Used to detect stale values.
    pub updated_at: Option<TimeMs>,
    /// Intensity at the start of the current one-hour window. Changes within the window are limited relative to this
    /// value.
    pub window_mg_per_kwh: u64,
    /// Start of the current one-hour window.
    pub window_since: TimeMs,
    /// Maps each oracle to its latest report.
    pub reports: BTreeMap<AccountId, OracleReport>,
}

impl IntensityRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"ci";

    pub(crate) fn key(region: Region) -> Vec<u8> {
        key(Self::PREFIX, &[region.as_str().as_bytes()])
    }
}

impl IntensityRecord {
    /// Returns whether the median is recent enough to override the genesis table.
    #[must_use]
    pub fn is_fresh(&self, now: TimeMs, fresh_ms: u64) -> bool {
        self.updated_at.is_some_and(|at| now.since_ms(at) <= fresh_ms)
    }
}

/// One oracle's intensity report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct OracleReport {
    /// Reported intensity in milligrams of CO2e per kilowatt-hour.
    pub mg_per_kwh: u64,
    pub at: TimeMs,
}

/// Credits of one account, in micrograms of CO2e.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct CreditRecord {
    /// Credits available to transfer or retire.
    pub held_ug: u64,
    /// Credits permanently retired.
    pub retired_ug: u64,
}

impl CreditRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cc";

    pub(crate) fn key(account: &AccountId) -> Vec<u8> {
        key(Self::PREFIX, &[&account.0])
    }
}

/// Credit totals over all accounts. Invariant: issued = held + retired.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
pub struct CreditTotals {
    /// Total ever issued, in micrograms.
    pub issued_ug: u64,
    /// Total held by accounts, in micrograms.
    pub held_ug: u64,
    /// Total retired, in micrograms.
    pub retired_ug: u64,
}

impl CreditTotals {
    /// Key of this singleton record.
    pub(crate) const KEY: &'static [u8] = b"ct";
}

/// A claimed carbon saving. Its evidence cannot be reused, even if the claim is never attested.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct SavingRecord {
    /// The claimant.
    pub account: AccountId,
    /// Hash that identifies the receipt and its registered baseline.
    pub evidence: Hash,
    /// Baseline emissions in micrograms.
    pub baseline_ug: u64,
    /// Actual emissions in micrograms.
    pub actual_ug: u64,
    /// Reviewers who attested, in order.
    pub attested_by: Vec<AccountId>,
    /// Time at which the credits were issued, or `None` until enough reviewers have attested.
    pub issued_at: Option<TimeMs>,
}

impl SavingRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"ce";

    pub(crate) fn key(evidence: &Hash) -> Vec<u8> {
        key(Self::PREFIX, &[&evidence.0])
    }
}

impl CreditTotals {
    /// Returns whether issued credits equal held plus retired credits.
    #[must_use]
    pub const fn is_conserved(&self) -> bool {
        matches!(self.held_ug.checked_add(self.retired_ug), Some(sum) if sum == self.issued_ug)
    }
}
