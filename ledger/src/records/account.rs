//! The account record.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::key_policy::KeyPolicy;
use crate::records::Holding;
use crate::types::{Height, Region, Uftns};

/// An account's funds, keys and bookkeeping.
#[derive(Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct Account {
    /// The key policy. `None` until the account's first transaction, unless the genesis sets it.
    pub policy: Option<KeyPolicy>,
    /// Free balance.
    pub balance: Uftns,
    /// Total stake, including stake that is unbonding.
    pub stake: Uftns,
    /// The nonce of the account's next transaction.
    pub nonce: u64,
    /// The declared region.
    pub region: Option<Region>,
    /// Whether the region is attested. Only an attested region gives a discount.
    pub region_attested: bool,
    /// Height of the block that last changed the voting weight.
    pub weight_since: Height,
    /// History of voting weights, in ascending order of height. It reaches back to the oldest open proposal.
    pub checkpoints: Vec<WeightHistoryEntry>,
    /// Minimum holdings in the quarter, which determine dividends.
    pub holding: Holding,
    /// Hosting work whose reward is still unpaid. It dates from the period of the account's last modification.
    pub hosted: Vec<HostedWork>,
}

/// A voting-weight history entry, valid from its block until the next entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct WeightHistoryEntry {
    /// Height from which this weight applies.
    pub since: Height,
    /// Free balance plus stake.
    pub weight: Uftns,
}

impl Account {
    /// Returns the region if it is attested.
    #[must_use]
    pub fn attested_region(&self) -> Option<Region> {
        self.region.filter(|_| self.region_attested)
    }

    /// Returns the voting weight: free balance plus stake.
    #[must_use]
    pub const fn weight(&self) -> Uftns {
        Uftns(self.balance.0.saturating_add(self.stake.0))
    }

    /// Returns the voting weight at the end of a block. The result is accurate only for heights since the oldest open
    /// proposal's snapshot.
    #[must_use]
    pub fn weight_at(&self, height: Height) -> Uftns {
        if self.weight_since <= height {
            return self.weight();
        }
        let checkpoint = self.checkpoints.iter().rev().find(|checkpoint| checkpoint.since <= height);
        checkpoint.map_or(Uftns::ZERO, |checkpoint| checkpoint.weight)
    }

    /// Updates the voting-weight history. Call it before changing the weight at `height`. Saves the previous weight if
    /// an open proposal needs it, and prunes obsolete entries.
    pub(crate) fn checkpoint(&mut self, height: Height, oldest: Option<Height>, newest: Option<Height>) {
        if self.weight_since == height {
            return;
        }
        let (Some(oldest), Some(newest)) = (oldest, newest) else {
            self.checkpoints.clear();
            self.weight_since = height;
            return;
        };
        if self.weight_since <= newest {
            self.checkpoints.push(WeightHistoryEntry { since: self.weight_since, weight: self.weight() });
        }
        let useful = self.checkpoints.iter().rposition(|checkpoint| checkpoint.since <= oldest).unwrap_or(0);
        self.checkpoints.drain(..useful);
        self.weight_since = height;
    }
}

/// An account's hosting work in one period, not yet rewarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct HostedWork {
    /// The period: block time / [`PERIOD_MS`](crate::types::PERIOD_MS).
    pub period: u64,
    /// Total reward weight of the task parts hosted in the period.
    pub weight: Uftns,
}
