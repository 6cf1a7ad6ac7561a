//! The verdict of an admission rule.
//!
//! A right is needed for as long as it is used, so the rule that admits work is repeated while the
//! work waits or runs. It returns `Ok` for "allowed", and otherwise a [`Refusal`].

use mesh30k_ledger::state::StateError;
use mesh30k_types::failure::Failure;

/// Why a rule does not allow work. Both kinds refuse new work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Someone has decided against it. This also ends admitted work.
    Withdrawn(Failure),
    /// The node cannot tell now, for example during an outage. Admitted work continues.
    Unknown(Failure),
}

impl From<StateError> for Refusal {
    fn from(error: StateError) -> Self {
        Self::Unknown(error.into())
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Withdrawn(failure) | Refusal::Unknown(failure) => failure,
        }
    }
}
