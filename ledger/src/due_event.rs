//! Events that a block produces automatically, without a transaction.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::features::governance::ProposalStatus;
use crate::records::Due;
use crate::rejection::Rejection;
use crate::types::{AccountId, EscrowId, Hash, ProposalId, Scope, Uftns};

/// An event that a block produced automatically, for example when a deadline passed.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DueEvent {
    /// A proposal's status changed.
    Proposal {
        proposal: ProposalId,
        status: ProposalStatus,
    },
    /// The remaining funds of an escrow were refunded.
    EscrowRefunded {
        escrow: EscrowId,
        /// The account that opened the escrow and receives the refund.
        opener: AccountId,
        amount: Uftns,
    },
    /// A freeze ended.
    FreezeEnded { scope: Scope },
    /// A treasury stream paid an instalment.
    InstalmentPaid {
        /// The proposal that started the stream.
        proposal: ProposalId,
        to: AccountId,
        amount: Uftns,
        /// Number of instalments remaining.
        left: u32,
    },
    /// A dividend quarter ended.
    QuarterEnded {
        quarter: u32,
        /// The quarter's dividend pool. Each holder is paid when a block next modifies its account.
        pool: Uftns,
    },
    /// The uncollected remainder of a dividend expired and went to the treasury.
    DividendLapsed { quarter: u32, amount: Uftns },
    /// An account received its dividends for past quarters. Dividends are paid when a block
    /// modifies the account.
    DividendPaid {
        account: AccountId,
        /// Total over all those quarters.
        amount: Uftns,
    },
    /// Stake finished unbonding and returned to the balance.
    Unbonded { account: AccountId, amount: Uftns },
    /// An award's timelock ended, and its recipient was paid.
    AwardPaid {
        award: Hash,
        to: AccountId,
        amount: Uftns,
    },
    /// A scheduled action was rejected, which indicates a bug. It had no effect and is not retried.
    Failed { due: Due, rejection: Rejection },
}

impl DueEvent {
    /// Returns this event's leaf hash in the outcomes tree.
    pub fn leaf(&self) -> Hash {
        Hash::derive("mesh30k due leaf v1", &[&encode(self)])
    }
}
