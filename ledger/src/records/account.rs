//! The account record.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::key_policy::KeyPolicy;
use crate::records::Holding;
use crate::types::{Height, Region, Uftns};

/// An account's funds, keys and bookkeeping.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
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
    /// Whether the region is attested. Only an attested region can waive the premium.
    pub region_attested: bool,
    /// Height of the block that last changed the voting weight.
    pub weight_since: Height,
    /// The lowest voting weights since the snapshots of unsettled proposals. Heights and weights
    /// both ascend.
    pub checkpoints: Vec<WeightHistoryEntry>,
    /// Minimum holdings in the quarter, which determine dividends.
    pub holding: Holding,
}

/// Maximum length of an account's voting-weight history.
const MAX_CHECKPOINTS: usize = 32;

/// A voting-weight history entry. It applies to snapshots from its height until that of the next
/// entry.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct WeightHistoryEntry {
    /// Height from which this weight applies.
    pub since: Height,
    /// The lowest free balance plus stake from such a snapshot until the last change of the
    /// account.
    pub weight: Uftns,
}

impl Account {
    /// Returns the region if it is attested.
    pub fn attested_region(&self) -> Option<Region> {
        self.region.filter(|_| self.region_attested)
    }

    /// Returns the voting weight: free balance plus stake.
    pub const fn weight(&self) -> Uftns {
        Uftns(self.balance.0.saturating_add(self.stake.0))
    }

    /// Returns the lowest voting weight at the end of any block since `snapshot`, or the current
    /// weight if that is lower.
    ///
    /// `snapshot` must belong to an unsettled proposal. With more than 32 such snapshots, the
    /// result may be too low, but it is never too high.
    pub fn lowest_weight_since(&self, snapshot: Height) -> Uftns {
        if self.weight_since <= snapshot {
            return self.weight();
        }
        let checkpoint = self
            .checkpoints
            .iter()
            .rev()
            .find(|checkpoint| checkpoint.since <= snapshot);
        checkpoint.map_or(Uftns::ZERO, |checkpoint| {
            checkpoint.weight.min(self.weight())
        })
    }

    /// Updates the voting-weight history. Call it before changing the weight at `height`, with
    /// [`Globals::snapshots`].
    ///
    /// [`Globals::snapshots`]: crate::records::Globals::snapshots
    pub(crate) fn checkpoint(&mut self, height: Height, snapshots: Option<(Height, Height)>) {
        if self.weight_since == height {
            return;
        }

        let since = std::mem::replace(&mut self.weight_since, height);
        let weight = self.weight();
        let Some((oldest, newest)) = snapshots else {
            return self.checkpoints.clear();
        };

        // Merge all entries at or above the outgoing weight into one, because it is their new
        // minimum.
        let lower = self
            .checkpoints
            .partition_point(|entry| entry.weight < weight);
        let since = self
            .checkpoints
            .drain(lower..)
            .next()
            .map_or(since, |entry| entry.since);
        if since <= newest {
            self.checkpoints.push(WeightHistoryEntry { since, weight });
        }

        // The oldest snapshot needs only the last entry at or before it.
        let useful = self
            .checkpoints
            .iter()
            .rposition(|checkpoint| checkpoint.since <= oldest)
            .unwrap_or(0);
        self.checkpoints.drain(..useful);

        if self.checkpoints.len() > MAX_CHECKPOINTS {
            // Drop the smallest increase. Dust that an attacker sends is dropped first, and costs
            // the account only dust.
            let pairs = self
                .checkpoints
                .iter()
                .zip(self.checkpoints.iter().enumerate().skip(1));
            let smallest = pairs
                .map(|(before, (at, entry))| (entry.weight.0.saturating_sub(before.weight.0), at))
                .min();
            if let Some((_, at)) = smallest {
                self.checkpoints.remove(at);
            }
        }
    }
}
