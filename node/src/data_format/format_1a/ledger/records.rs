//! The state records of layout 1a that format 2 has changed or removed.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::features::escrow::{Escrow, EscrowStatus};
use mesh30k_ledger::features::governance::Office;
use mesh30k_ledger::features::pricing::{ChargeTerms, Price};
use mesh30k_ledger::records::{Counters, Deadline, Globals, Quarter, Totals};
use mesh30k_ledger::types::{
    AccountId, Capabilities, EscrowId, Hash, Height, ProposalId, Purpose, Scope, TimeMs, Uftns,
};
use serde::Deserialize;

#[derive(BorshSerialize, BorshDeserialize, Deserialize)]
pub(in super::super) struct OldGlobals {
    totals: OldTotals,
    counters: Counters,
    snapshots: Option<(Height, Height)>,
    frozen_since: Option<TimeMs>,
    frozen_ms: u64,
    quarter: Quarter,
}

#[derive(BorshSerialize, BorshDeserialize, Deserialize)]
struct OldTotals {
    #[serde(flatten)]
    kept: Totals,
    /// A statistic. The funds themselves count as escrows.
    unpaid_carbon: Uftns,
}

#[derive(BorshSerialize, BorshDeserialize, Deserialize)]
pub(super) struct OldEscrow {
    opener: AccountId,
    manager: AccountId,
    mandate: Option<Hash>,
    listing: Option<Hash>,
    purpose: Purpose,
    task: Hash,
    module: Hash,
    capability: Capabilities,
    parts: u32,
    amount_per_part: Uftns,
    reserve_per_part: Uftns,
    terms: ChargeTerms,
    locked: Uftns,
    released: Vec<u8>,
    released_parts: u32,
    /// The number of its [`LockedPayment`]s that are not settled.
    pub(super) locked_parts: u32,
    deadline: Deadline,
    pub(super) status: EscrowStatus,
}

#[derive(BorshSerialize, BorshDeserialize, Deserialize)]
pub(super) struct OldFaucetPeriod {
    pub(super) period: u64,
    pub(super) paid: Uftns,
}

/// The remaining payments of a schedule, whose funds are locked.
#[derive(BorshSerialize, BorshDeserialize, Deserialize)]
pub(super) struct Schedule {
    /// `None` for a stream from the treasury.
    pub(super) from: Option<AccountId>,
    pub(super) to: AccountId,
    pub(super) amount: Uftns,
    pub(super) left: u32,
    pub(super) next_at: TimeMs,
    pub(super) every_ms: u64,
    /// For a stream, `proposal N`.
    pub(super) memo: String,
}

/// The price of a released part, locked until an hour after its host has published the key of the
/// output.
#[derive(BorshDeserialize)]
pub(super) struct LockedPayment {
    pub(super) escrow: EscrowId,
    pub(super) worker: AccountId,
    pub(super) price: Price,
    _offset_ug: u64,
    pub(super) credits_ug: u64,
    _seal: (Hash, Hash),
    pub(super) status: LockStatus,
    _deadline: Deadline,
}

#[derive(BorshDeserialize)]
pub(super) enum LockStatus {
    Unrevealed,
    Revealed { _key: Hash },
    Refunded,
}

/// An action in the due queue.
#[derive(BorshDeserialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(dead_code, reason = "most actions are only skipped")]
pub(super) enum OldDue {
    InterimCount(ProposalId),
    Election(Office),
    VotingEnds(ProposalId),
    Execute(ProposalId),
    EscrowDeadline(EscrowId),
    FreezeEnds(Scope),
    Payment(Hash),
    Unbonding(AccountId),
    QuarterEnds,
    MandateExpires(Hash),
    DecideCanary(ProposalId),
    AwardDeadline(Hash),
    LockEnds(Hash),
    DeleteEscrow(EscrowId),
    DeleteMandate(Hash),
}

impl OldGlobals {
    pub(super) const fn convert(self) -> Globals {
        Globals {
            totals: self.totals.kept,
            counters: self.counters,
            snapshots: self.snapshots,
            frozen_since: self.frozen_since,
            frozen_ms: self.frozen_ms,
            quarter: self.quarter,
        }
    }
}

impl OldEscrow {
    pub(super) fn convert(self) -> Escrow {
        Escrow {
            opener: self.opener,
            manager: self.manager,
            mandate: self.mandate,
            listing: self.listing,
            purpose: self.purpose,
            task: self.task,
            module: self.module,
            capability: self.capability,
            parts: self.parts,
            amount_per_part: self.amount_per_part,
            reserve_per_part: self.reserve_per_part,
            terms: self.terms,
            locked: self.locked,
            released: self.released,
            released_parts: self.released_parts,
            last_release: None,
            deadline: self.deadline,
            status: self.status,
        }
    }
}
