//! Movements of money: every change of a free balance, with its reason.
//!
//! The functions that change a balance also record the movement, so no operation can omit it. Nodes
//! index the movements for the history of each account. They are in neither the state nor the
//! commitment, because every node derives them when it executes a block.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::types::{AccountId, Uftns, named_enum};

named_enum! {
    /// Why a balance changed.
    pub enum Reason("reason") {
        /// The fee of a transaction, with its state fee.
        Fee = "fee",
        /// The proposer's share of the fees of a block.
        BlockReward = "block-reward",
        /// A transfer from the account.
        Sent = "sent",
        /// A transfer to the account.
        Received = "received",
        Faucet = "faucet",
        /// A payment or an instalment from the treasury, approved by a vote.
        Grant = "grant",
        Award = "award",
        Dividend = "dividend",
        /// Funds were locked to pay for work.
        Escrow = "escrow",
        /// Funds that were locked for work came back.
        Refund = "refund",
        /// The price of work that the account's node or agent has done, except model calls.
        TaskIncome = "task-income",
        ModelIncome = "model-income",
        /// The price of a purchase in the market, with the market's fee.
        Purchase = "purchase",
        Sale = "sale",
        /// A payment for the use of a program or a model, or a share in a derived listing's revenue.
        Royalty = "royalty",
        /// The price of registering a node or publishing a listing.
        Registration = "registration",
        /// The deposit of a proposal.
        Deposit = "deposit",
        DepositRefund = "deposit-refund",
        /// Funds became stake.
        Bonded = "bonded",
        /// Stake returned to the balance.
        Unbonded = "unbonded",
        /// The account lost stake. Its free balance did not change.
        Slashed = "slashed",
        /// The reward for proving an offence.
        SlashReward = "slash-reward",
        /// The net change in blocks that a node does not have. The ledger never records it.
        MissingBlocks = "missing-blocks",
    }
}

/// A step in the execution of a block. Later steps are greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Step(pub u32);

impl Step {
    /// The scheduled actions, which run before the transactions.
    pub const START: Self = Self(0);
    /// The block reward and the dividends, which follow the transactions.
    pub const END: Self = Self(u32::MAX);

    /// Returns the step of the transaction at `index` in its block.
    pub const fn of_transaction(index: usize) -> Self {
        // The limit on a block's transactions fits in a `u32`.
        Self((index as u32).saturating_add(1))
    }

    /// Returns the index of this step's transaction, or `None` at the start and the end.
    pub const fn transaction(self) -> Option<usize> {
        match self {
            Self::START | Self::END => None,
            Self(step) => Some(step.saturating_sub(1) as usize),
        }
    }
}

/// One change of an account's free balance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Movement {
    pub step: Step,
    pub account: AccountId,
    pub reason: Reason,
    /// The balance before the movement.
    pub before: Uftns,
    /// The balance after the movement.
    pub after: Uftns,
}

/// The movements of an executing block.
#[derive(Debug)]
pub(crate) struct MovementLog {
    /// The step that is being executed.
    pub(crate) step: Step,
    movements: Vec<Movement>,
    /// Number of movements that a rollback keeps.
    committed: usize,
}

impl MovementLog {
    pub(crate) const fn new() -> Self {
        Self {
            step: Step::START,
            movements: Vec::new(),
            committed: 0,
        }
    }

    /// Records a change of a balance. A change of zero is omitted, except for slashing.
    pub(crate) fn record(&mut self, id: &AccountId, reason: Reason, before: Uftns, after: Uftns) {
        if before != after || reason == Reason::Slashed {
            self.movements.push(Movement {
                step: self.step,
                account: *id,
                reason,
                before,
                after,
            });
        }
    }

    pub(crate) const fn commit(&mut self) {
        self.committed = self.movements.len();
    }

    pub(crate) fn abort(&mut self) {
        self.movements.truncate(self.committed);
    }

    /// Takes the movements, sorted by step and account, and then in their order. An account's
    /// consecutive movements with one reason become one, such as the debits of a batch transfer.
    pub(crate) fn take(&mut self) -> Vec<Movement> {
        self.committed = 0;
        let mut movements = std::mem::take(&mut self.movements);
        movements.sort_by_key(|movement| (movement.step, movement.account));
        movements.dedup_by(|later, earlier| {
            let is_continued = (later.step, later.account, later.reason, later.before)
                == (earlier.step, earlier.account, earlier.reason, earlier.after);
            if is_continued {
                earlier.after = later.after;
            }
            is_continued
        });
        movements
    }
}
