//! The due queue: actions scheduled for a block time.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::types::{AccountId, EscrowId, Hash, Office, ProposalId, Scope};

/// A scheduled action in the due queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Due {
    /// Count the votes on a proposal before the last tenth of its voting period.
    InterimCount(ProposalId),
    /// Open the election at the end of a term of office.
    Election(Office),
    /// End the voting on a proposal and tally it.
    VotingEnds(ProposalId),
    /// Execute a passed proposal.
    Execute(ProposalId),
    /// Refund an escrow's unreleased funds.
    EscrowDeadline(EscrowId),
    /// Lift an expired freeze.
    FreezeEnds(Scope),
    /// Make a scheduled payment.
    Payment(Hash),
    /// Release unbonded stake.
    Unbonding(AccountId),
    /// Close an auction.
    AuctionEnds(Hash),
    /// End the quarter and reserve its dividend.
    QuarterEnds,
    /// Return lent quota.
    QuotaLoanEnds(Hash),
    /// End a task's emergency quota draw, unless the emergency continues.
    QuotaDrawEnds(EscrowId),
    /// Close a listing to new orders.
    ListingEnds(Hash),
    /// Remove an expired mandate's record.
    MandateExpires(Hash),
    /// Widen a canary or roll it back, if its result is certain.
    DecideCanary(ProposalId),
}
