//! Database records about the sign log. The sign log itself is a separate file.

use mesh30k_consensus::finality::{FinalTip, SignLogExpectation, VoteKey};
use mesh30k_consensus::storage::{StoreError, Table, WriteBatch};
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::finality::Certificate;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Epoch, NodeId};

use super::{FENCE_KEY, LedgerStore, SIGNED_KEY, corrupt};
use crate::fence::Fence;

impl LedgerStore {
    /// Returns the fence that keeps this node from signing, if there is one.
    pub fn fence(&self) -> Result<Option<Fence>, StoreError> {
        let Some(stored) = self.kv.get(Table::Misc, FENCE_KEY)? else {
            return Ok(None);
        };
        decode(&stored, 1)
            .map(Some)
            .map_err(|error| corrupt("the fence", &error))
    }

    /// Sets or lifts the fence.
    pub fn set_fence(&self, fence: Option<Fence>) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        match fence {
            Some(fence) => batch.put(Table::Misc, FENCE_KEY, encode(&fence)),
            None => batch.delete(Table::Misc, FENCE_KEY),
        };
        self.kv.write(&batch)
    }

    /// Clears the marker of [`Self::mark_signed`], so that a missing sign log no longer counts as
    /// lost.
    pub fn forget_signed(&self) -> Result<(), StoreError> {
        let mut batch = WriteBatch::new();
        batch.delete(Table::Misc, SIGNED_KEY);
        self.kv.write(&batch)
    }

    /// Returns what the sign log of validator `me` must contain, given the last final block `tip`.
    pub fn expected_sign_log(
        &self,
        me: NodeId,
        tip: &FinalTip,
    ) -> Result<SignLogExpectation, StoreError> {
        if !self.has_signed()? {
            return Ok(SignLogExpectation::Fresh {
                first_epoch: Epoch(0),
            });
        }

        let round = query::tip(self)
            .map_err(|error| StoreError::Corrupt {
                reason: error.to_string(),
            })?
            .round;
        // A recovery by one node ends the round, and does not log its votes for the blocks that it
        // retains.
        let is_logged = |last: &Certificate| {
            last.round == round && last.signatures.iter().any(|one| one.node == me)
        };
        let last = self
            .certified_state(tip.height)?
            .map(|(certificate, _)| certificate)
            .filter(is_logged);
        Ok(SignLogExpectation::Existing {
            at_least: last.map(|last| VoteKey::of(&last.vote_of(me))),
        })
    }
}
