//! Errors of node registration.

use mesh30k_chain::{SubmitError, TxStatus, WalletError};
use mesh30k_ledger::features::topology::PROVEN_DAYS;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_p2p::RequestError;
use tokio::task::JoinError;

/// The reason why one attempt to register, or to update the node's record, failed. A later attempt
/// may succeed.
#[derive(Debug, thiserror::Error)]
pub enum RegistrationError {
    #[error(
        "this node has {hosted} agents, the limit until it has served for {PROVEN_DAYS} days; \
         detach an agent with the same skill"
    )]
    AgentLimit { hosted: usize },
    #[error("no member of the mesh is connected yet")]
    NoMember,
    #[error(
        "this machine is not among the members in the blocks received so far; if it was removed, \
         it needs a new invitation"
    )]
    NotAdmitted,
    #[error("no validator is connected yet")]
    NoValidator,
    #[error("waiting for the first final block, which the registration puzzle needs")]
    NoFinalBlock,
    #[error("the validator did not respond: {0}")]
    NoResponse(RequestError),
    #[error(
        "many nodes are registering, so the validator raised the proof-of-work difficulty to \
         {tries} tries"
    )]
    MoreWorkRequired { tries: u64 },
    /// The validator does not sponsor the registration. Only its message is sent over the wire.
    #[error("the validator refused: {reason}")]
    SponsorRefused { reason: String },
    #[error("the registration is still {status:?} after {waited_s} s")]
    NotFinal {
        status: Box<TxStatus>,
        waited_s: u64,
    },

    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Submit(#[from] SubmitError),
    #[error(transparent)]
    Wallet(#[from] WalletError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Interrupted(#[from] JoinError),
}
