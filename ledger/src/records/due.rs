//! The due queue: actions scheduled for a block time. It has separate lanes, so that a backlog of
//! one kind of action cannot delay the others.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::types::{AccountId, EscrowId, Hash, Office, ProposalId, Scope};

/// A scheduled action in the due queue.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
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
    /// Pay the next instalment of the treasury stream that a proposal started.
    Instalment(ProposalId),
    /// Release unbonded stake.
    Unbonding(AccountId),
    /// End the quarter and reserve its dividend.
    QuarterEnds,
    /// Schedule the deletion of an expired mandate's record.
    MandateExpires(Hash),
    /// Widen a canary or roll it back, if its result is certain.
    DecideCanary(ProposalId),
    /// Pay a queued award, or forget a proposed one.
    AwardDeadline(Hash),
    /// Delete the record of a closed escrow.
    DeleteEscrow(EscrowId),
    /// Delete the record of a mandate that has expired long ago.
    DeleteMandate(Hash),
}

/// A part of the due queue with its own limit per block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    /// The ends of freezes and of quarters. Ordinary accounts cannot add entries here.
    Control,
    /// Refunds, which the owner of the funds can also request with a transaction.
    Refunds,
    /// Unbonding stake and awards.
    Timelocks,
    /// Treasury instalments.
    Payments,
    /// Vote counts, elections and the execution of proposals.
    Governance,
    /// The deletion of old records. Its times are on the steady clock: see
    /// [`LeapTotal`](super::LeapTotal).
    Cleanup,
}

impl Lane {
    /// Returns the lanes that a block processes, in order. Only the first two run during a global
    /// freeze.
    pub(crate) const fn running(is_frozen: bool) -> &'static [Self] {
        use Lane::*;
        if is_frozen {
            &[Control, Governance]
        } else {
            &[Control, Governance, Refunds, Timelocks, Payments, Cleanup]
        }
    }
}

impl Due {
    pub(crate) const fn lane(&self) -> Lane {
        use Due::*;
        match self {
            InterimCount(_) | Election(_) | VotingEnds(_) | Execute(_) | DecideCanary(_) => {
                Lane::Governance
            }
            FreezeEnds(_) | QuarterEnds => Lane::Control,
            EscrowDeadline(_) | MandateExpires(_) => Lane::Refunds,
            Unbonding(_) | AwardDeadline(_) => Lane::Timelocks,
            Instalment(_) => Lane::Payments,
            DeleteEscrow(_) | DeleteMandate(_) => Lane::Cleanup,
        }
    }
}
