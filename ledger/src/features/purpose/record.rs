//! Task purposes and their record.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

use crate::state::keyspace::key;
use crate::types::{AccountId, EscrowId, serde_as_text};

/// The purpose of a task, as declared by its requester.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash, BorshSerialize, BorshDeserialize)]
pub enum Purpose {
    /// Adaptation to climate change.
    ClimateAdaptation,
    /// Response to an ongoing disaster.
    DisasterResponse,
    /// Optimisation of renewable energy use.
    RenewableOptimisation,
    /// Sustainable agriculture.
    SustainableAgriculture,
    /// Climate science.
    ClimateScience,
    /// Education. Has double priority in access-list regions.
    Education,
    /// General research. The default if no purpose is declared.
    GeneralResearch,
    /// Non-essential work.
    Luxury,
    /// Proof-of-work mining.
    ProofOfWork,
}

/// Error parsing a purpose.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "purpose `{0}` is not one of climate-adaptation, disaster-response, renewable-optimisation, sustainable-agriculture, climate-science, education, general-research, luxury, proof-of-work"
)]
pub struct PurposeError(pub String);

impl Purpose {
    /// All purposes, highest priority first.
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

    /// Returns the priority factor in thousandths.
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

    /// Returns the preemption rank, or `None` if this purpose is never preempted. In an emergency, disaster response
    /// takes quota from rank 0 first.
    pub(crate) const fn yields(self) -> Option<u8> {
        match self {
            Self::ProofOfWork => Some(0),
            Self::Luxury => Some(1),
            _ => None,
        }
    }

    /// Returns the purpose's name.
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

/// The declared and effective purpose of a task.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema)]
pub struct PurposeRecord {
    /// The opener or manager that declared the purpose. It pays any penalty, so that a manager cannot cost the opener
    /// more than the escrow holds.
    pub declarer: AccountId,
    /// The purpose that the requester declared.
    pub declared: crate::features::purpose::Purpose,
    /// The effective purpose, after any reclassification.
    pub in_force: crate::features::purpose::Purpose,
    /// Pending reclassifications: each reviewer and its proposed purpose.
    pub reports: Vec<(AccountId, crate::features::purpose::Purpose)>,
    /// Whether the requester has been penalised for overstating the purpose. This happens at most once.
    pub false_claim: bool,
}

impl PurposeRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cu";

    pub(crate) fn key(escrow: &EscrowId) -> Vec<u8> {
        key(Self::PREFIX, &[&escrow.0])
    }
}
