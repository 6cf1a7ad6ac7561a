//! Finality: headers, votes, validator sets and quorum certificates.
//!
//! Raft orders blocks, but a Raft commit proves nothing to a third party. Each validator therefore
//! executes the block and signs a [`Vote`] on its [`Header`] and on the resulting [`Commitment`].
//! Matching votes from two thirds of the epoch's [`ValidatorSet`] form a [`Certificate`], which
//! makes the block final. Any client that knows the validator set can verify it.
//!
//! A validator may sign only one message per [`SigningSlot`]. Two different messages are an
//! [`Equivocation`], for which the validator is slashed and jailed.
//!
//! Only single-phase finality (level 1) is implemented. The encoding reserves [`Phase::Second`],
//! [`Lock`] and [`Header::reset`] for a two-phase protocol (level 2).

mod certificate;
mod commitment;
mod equivocation;
mod header;
mod validators;
mod vote;

pub use certificate::{Certificate, CertificateError, NodeSignature};
pub use commitment::Commitment;
pub use equivocation::{Equivocation, SignedMessageKind, SigningSlot};
pub use header::{Header, SignedHeader};
pub use validators::{Validator, ValidatorSet};
pub use vote::{Lock, Phase, SignedVote, Vote};
