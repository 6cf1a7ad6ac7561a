//! What tasks are for.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

use crate::state::keyspace::key;
use crate::types::{AccountId, EscrowId, serde_as_text};

/// What work is for, as its requester declares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash, BorshSerialize, BorshDeserialize)]
pub enum Purpose {
    /// Living with a changed climate.
    ClimateAdaptation,
    /// Disasters under way.
    DisasterResponse,
    /// Making more of renewable energy.
    RenewableOptimisation,
    /// Sustainable agriculture.
    SustainableAgriculture,
    /// Climate science.
    ClimateScience,
    /// Education; counts double in access-list regions.
    Education,
    /// General research, and whatever declares nothing.
    GeneralResearch,
    /// Luxury.
    Luxury,
    /// Proof-of-work mining.
    ProofOfWork,
}

/// Text that names no purpose.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "purpose `{0}` is not one of climate-adaptation, disaster-response, renewable-optimisation, sustainable-agriculture, climate-science, education, general-research, luxury, proof-of-work"
)]
pub struct PurposeError(pub String);

impl Purpose {
    /// All of them, the most urgent first.
    pub const ALL: [Self; 9] = [
        Self::ClimateAdaptation,
        Self::DisasterResponse,
        Self::RenewableOptimisation,
        Self::SustainableAgriculture,
        Self::ClimateScience,
        Self::Education,
        Self::GeneralResearch,
        Self::Luxury,
        Self::ProofOfWork,
    ];

    /// Its factor in thousandths.
    pub(crate) const fn factor_milli(self, access: bool) -> u64 {
        match self {
            Self::ClimateAdaptation => 5_000,
            Self::DisasterResponse => 4_000,
            Self::RenewableOptimisation => 3_500,
            Self::SustainableAgriculture => 3_000,
            Self::ClimateScience => 2_500,
            Self::Education if access => 2_000,
            Self::Education | Self::GeneralResearch => 1_000,
            Self::Luxury => 200,
            Self::ProofOfWork => 100,
        }
    }

    /// Its place among those that lend quota to disaster response in an emergency, the least urgent first; nothing when it lends none.
    pub(crate) const fn yields(self) -> Option<u8> {
        match self {
            Self::ProofOfWork => Some(0),
            Self::Luxury => Some(1),
            _ => None,
        }
    }

    /// Its name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ClimateAdaptation => "climate-adaptation",
            Self::DisasterResponse => "disaster-response",
            Self::RenewableOptimisation => "renewable-optimisation",
            Self::SustainableAgriculture => "sustainable-agriculture",
            Self::ClimateScience => "climate-science",
            Self::Education => "education",
            Self::GeneralResearch => "general-research",
            Self::Luxury => "luxury",
            Self::ProofOfWork => "proof-of-work",
        }
    }
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Purpose {
    type Err = PurposeError;
    fn from_str(text: &str) -> Result<Self, PurposeError> {
        let found = Self::ALL.into_iter().find(|purpose| purpose.as_str() == text);
        found.ok_or_else(|| PurposeError(text.chars().take(40).collect()))
    }
}

serde_as_text!(Purpose, "enum": Self::ALL);

/// What a task is for.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct PurposeRecord {
    /// By its requester.
    pub declared: crate::features::purpose::Purpose,
    /// As it counts.
    pub in_force: crate::features::purpose::Purpose,
    /// Reviewers who say otherwise, with what they say.
    pub words: Vec<(AccountId, crate::features::purpose::Purpose)>,
    /// Whether its requester has paid for declaring too much; once for all.
    pub false_claim: bool,
}

impl PurposeRecord {
    /// Begins the keys of all of them.
    pub(crate) const PREFIX: &'static [u8] = b"cu";

    pub(crate) fn key(escrow: &EscrowId) -> Vec<u8> {
        key(Self::PREFIX, &[&escrow.0])
    }
}
