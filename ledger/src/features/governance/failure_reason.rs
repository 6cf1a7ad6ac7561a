//! The reason why a proposal did not take effect.

use crate::rejection::Rejection;
use crate::rejection::macros::tagged_enum;

tagged_enum! {
    /// Why a proposal was defeated, failed to execute or was rolled back. Stored in the state.
    pub enum FailureReason {
        0 NoQuorum => "turnout was below the quorum";
        2 NoMajority => "the yes votes did not outweigh the no votes";
        3 NoSupermajority => "fewer than two thirds of the yes and no votes were yes";
        4 Rejected(rejection: Rejection) => "{rejection}";
        10 CanaryOutsideBound { outside: u64, sectors: u64 }
            => "the metric was outside the bound in {outside} of the canary's {sectors} sectors";
        11 CanaryUnconfirmed { within: u64, needed: u64 }
            => "{within} sectors confirmed the bound and {needed} were needed; reports or samples \
                were missing";
        12 CanarySuperseded => "another proposal changed the parameter for the whole mesh while \
            the canary ran";
    }
}
