//! `/v1/accounts`: balance, keys and standing of an account.

use mesh30k_ledger::features::auction::CalibrationRecord;
use mesh30k_ledger::features::content::{ContentRecord, Impact};
use mesh30k_ledger::features::governance::{Office, OfficeRecord};
use mesh30k_ledger::features::reputation::ReputationRecord;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::query::OwnPay;
use mesh30k_ledger::types::{AccountId, Hash, Height, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::contributions::ContributionRow;

/// `GET /v1/accounts/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AccountRow {
    pub account: AccountId,
    /// Spendable balance.
    pub balance_uftns: Uftns,
    /// What is left of its starter grant, which pays fees only.
    #[serde(default)]
    pub grant_uftns: Uftns,
    /// The next nonce it must use.
    pub next_nonce: u64,
    /// Height this was read at.
    pub height: Height,
}

/// `GET /v1/accounts/{id}/keys`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct KeysAnswer {
    pub account: AccountId,
    /// Who signs for it; not known before it first signed.
    pub policy: Option<KeyPolicy>,
    /// Keys by which operators are known; no rotation changes these.
    pub operators: Vec<PublicKey>,
    /// Height this was read at.
    pub height: Height,
}

/// `GET /v1/accounts/{id}/standing`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StandingAnswer {
    pub account: AccountId,
    /// Block time of the last final block.
    pub time: TimeMs,
    /// Reputation now.
    pub reputation: u32,
    /// Its last change; nothing when it never changed.
    pub changed: Option<ReputationRecord>,
    /// How far its predictions are trusted now, parts per million.
    pub confidence_ppm: u32,
    /// Its last prediction that was set against a receipt; nothing when there was none.
    pub calibrated: Option<CalibrationRecord>,
    /// What the ledger pays it by itself.
    pub pay: OwnPay,
    /// Offices it holds.
    pub offices: Vec<OwnOfficeRow>,
    /// Content it owns a share of.
    pub contents: Vec<OwnContentRow>,
    /// What it claimed.
    pub contributions: Vec<ContributionRow>,
    /// Whether there may be more content or contributions.
    pub is_cut: bool,
}

/// A term in an office.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OwnOfficeRow {
    pub office: Office,
    /// From when to when.
    pub term: OfficeRecord,
}

/// Content that somebody owns a share of.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OwnContentRow {
    pub content: Hash,
    /// The owner's share, parts per million.
    pub share_ppm: u32,
    /// Its impact now: 1,000 for each use or download by others and each citation, less each day.
    pub impact: u64,
    /// The same by kind.
    pub impact_by_kind: Impact,
    /// What that adds to what its owners claim with it, parts per million.
    pub bonus_ppm: u64,
    pub record: ContentRecord,
}
