//! The reason why a proposal did not take effect.

use crate::rejection::Rejection;
use crate::rejection::macros::tagged_enum;

tagged_enum! {
    /// Why a proposal was defeated, was vetoed or failed to execute. Stored in the state.
    pub enum FailureReason {
        0 NoQuorum => "turnout was below the quorum";
        1 Vetoed => "at least a third of the votes were no-with-veto";
        2 NoMajority => "the yes votes did not outweigh the no votes";
        3 NoSupermajority => "fewer than two thirds of the votes were yes";
        4 Rejected(rejection: Rejection) => "{rejection}";
    }
}
