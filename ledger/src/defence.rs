//! The ledger's defences against economic attacks. Unit tests can switch each of them off, to show
//! that the searching adversary finds the attack that it prevents. In every other build, all of
//! them are on.

/// A rule that exists to prevent one kind of attack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Defence {
    /// Carbon credits are worth less than the unrecoverable cost of the task that earned them.
    CreditCap,
    /// Attestations and awards need a majority of the reviewers.
    ReviewerMajority,
    /// A listing's id depends on its seller, so publishing an item first gives no rights over it.
    ListingPerSeller,
    /// A rating weighs as much as the unrecoverable cost of the purchases behind it.
    RatingWeight,
    /// A purpose raises the priority only after it has been attested.
    AttestedPurpose,
    /// A proof of a false receipt needs a quorum of the validators.
    ProofQuorum,
    /// Content has no price, because the ledger cannot see its delivery.
    FreeContent,
    /// A model's royalty comes out of the income of the host, which names the model.
    HostPaysRoyalty,
    /// An intensity needs a majority of the oracles.
    IntensityMajority,
    /// An emergency needs a majority of the oracles.
    EmergencyMajority,
}

#[cfg(test)]
thread_local! {
    /// The defence that is switched off on this thread.
    pub(crate) static OFF: std::cell::Cell<Option<Defence>> = const { std::cell::Cell::new(None) };
}

impl Defence {
    #[cfg(not(test))]
    pub(crate) const fn is_on(self) -> bool {
        true
    }

    #[cfg(test)]
    pub(crate) fn is_on(self) -> bool {
        OFF.get() != Some(self)
    }
}
