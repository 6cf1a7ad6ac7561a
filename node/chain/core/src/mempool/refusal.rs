//! Mempool admission errors.

use mesh30k_ledger::types::{AccountId, Uftns};

use super::member_rates::RATE_KB_PER_S;
use super::state_quota::OPEN_PROPOSALS_MAX;
use super::{ACCOUNT_TRANSACTIONS_MAX, POOL_TRANSACTIONS_MAX, VALIDITY_MAX_MS};
use crate::share::Share;

/// Maximum time until a transaction expires, in hours.
const VALIDITY_MAX_H: u64 = VALIDITY_MAX_MS / 3_600_000;

/// The reason the mempool rejected a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MempoolError {
    /// The pool is full and holds no transaction with a lower priority.
    #[error(
        "the mempool is full ({POOL_TRANSACTIONS_MAX} transactions or its byte limit) and no \
         pending transaction has a lower fee limit; raise the fee limit or try again shortly"
    )]
    Full,
    /// The payer has used its share of the pool.
    #[error(
        "this account already pays for {waiting} pending transactions, which is its current limit; \
         wait until some are final"
    )]
    AccountFull { waiting: usize },
    /// A plain member of a private mesh has exceeded its byte rate.
    #[error(
        "this member has exceeded its limit of {RATE_KB_PER_S} kB of transactions per second; try \
         again shortly"
    )]
    RateLimited,
    /// A plain member of a private mesh has used up its share of the state.
    #[error(
        "the escrows, listings and proposals of {share} take {mib} MiB of the ledger state, and \
         the limit is {mib_max} MiB; wait until closed escrows are deleted after 30 days, or send \
         this transaction from another member"
    )]
    ShareFull {
        share: Share,
        mib: u64,
        mib_max: u64,
    },
    /// A plain member of a private mesh has used up its share of the open proposals.
    #[error(
        "{open} proposals of {share} are open, and the limit is {OPEN_PROPOSALS_MAX}; withdraw \
         one, or wait until one is decided"
    )]
    TooManyProposals { share: Share, open: usize },
    /// A plain member of a private mesh would create an account.
    #[error(
        "account {account} does not exist, and in a private mesh only operators may pay a new \
         account; check the recipient, or wait until it has joined"
    )]
    UnknownRecipient { account: AccountId },
    /// Another transaction with this nonce is pending.
    #[error("another transaction from this account with nonce {nonce} is already pending")]
    NonceTaken { nonce: u64 },
    /// The nonce gap is too large to be filled soon.
    #[error(
        "nonce {nonce} is too far ahead: the next nonce is {next}, and an account may have at most \
         {ACCOUNT_TRANSACTIONS_MAX} pending transactions; submit the earlier ones first"
    )]
    NonceTooFar { nonce: u64, next: u64 },
    /// The payer's balance does not cover this transaction in addition to its pending ones.
    #[error(
        "the fees of this transaction and {waiting} pending ones total {fees}, but the balance is \
         {balance}; wait until some are final; {}",
        mesh30k_ledger::rejection::HOW_TO_GET_FUNDS
    )]
    Unaffordable {
        waiting: usize,
        fees: Uftns,
        balance: Uftns,
    },
    /// The transaction expires too far in the future.
    #[error(
        "the transaction is valid for {hours} more hours, but the limit is {VALIDITY_MAX_H}; sign \
         it again with an earlier `valid_until`"
    )]
    ValidTooLong { hours: u64 },
}
