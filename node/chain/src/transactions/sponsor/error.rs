//! The reasons why a validator does not sponsor a registration.

use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::Height;
use tokio::task::JoinError;

use super::rate_limit::Declined;
use crate::transactions::SubmitError;

/// The reason why a sponsorship request is refused. The requester receives the message.
#[derive(Debug, thiserror::Error)]
pub(super) enum SponsorError {
    #[error(
        "temporarily unavailable: too many sponsorship requests are queued; try another validator"
    )]
    QueueFull,
    #[error("this node is not a validator")]
    NotValidator,
    #[error("only registrations and their updates are sponsored, not {operation}")]
    NotSponsorable { operation: &'static str },
    #[error("the transaction names a different sponsor")]
    OtherSponsor,
    #[error("sponsorship needs a direct connection, not a relayed one")]
    Relayed,
    #[error("the request has no puzzle solution")]
    NoSolution,
    #[error("the puzzle refers to block {height}, which is not final on this node")]
    UnknownBlock { height: Height },
    #[error(
        "the puzzle refers to block {height}, which is {age_s} s old; the limit is {limit_s} s"
    )]
    StalePuzzle {
        height: Height,
        age_s: u64,
        limit_s: u64,
    },
    #[error("the puzzle solution is invalid")]
    InvalidSolution,
    #[error(
        "the node is not reachable at any of its declared addresses; open its port, or declare no \
         addresses"
    )]
    Unreachable,
    #[error("temporarily unavailable: {0}")]
    Unavailable(SubmitError),
    #[error(transparent)]
    RateLimited(#[from] Declined),
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Interrupted(#[from] JoinError),
}
