//! Task purposes.

use super::named_enum;

named_enum! {
    /// The purpose of a task, as declared by its requester. Highest priority first.
    #[derive(Default)]
    pub enum Purpose("purpose") {
        /// Adaptation to climate change.
        ClimateAdaptation = "climate-adaptation",
        /// Response to an ongoing disaster.
        DisasterResponse = "disaster-response",
        /// Optimisation of renewable energy use.
        RenewableOptimisation = "renewable-optimisation",
        /// Sustainable agriculture.
        SustainableAgriculture = "sustainable-agriculture",
        /// Climate science.
        ClimateScience = "climate-science",
        /// Education. Has double priority in access-list regions.
        Education = "education",
        /// General research. The default if no purpose is declared.
        #[default]
        GeneralResearch = "general-research",
        /// Non-essential work.
        Luxury = "luxury",
        /// Proof-of-work mining.
        ProofOfWork = "proof-of-work",
    }
}

impl Purpose {
    /// Returns the priority factor in thousandths. `access` is true for a requester in an
    /// access-list region.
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

    /// Returns whether the purpose ranks below the default. Such work gives way to all other work.
    pub const fn is_below_default(self) -> bool {
        self.factor_milli(true) < Self::GeneralResearch.factor_milli(true)
    }

    /// Returns whether the purpose can rank above the default. Such a purpose raises a task's
    /// priority only after reviewers have attested it for the requester.
    pub const fn needs_attestation(self) -> bool {
        self.factor_milli(true) > Self::GeneralResearch.factor_milli(true)
    }
}
