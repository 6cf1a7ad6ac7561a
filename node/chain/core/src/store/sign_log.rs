//! What the store knows about the sign log, which is a separate file.

use mesh30k_consensus::finality::{FinalTip, SignLogExpectation, VoteKey};
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::finality::Certificate;
use mesh30k_ledger::query;
use mesh30k_ledger::types::{Epoch, NodeId};

use super::LedgerStore;

impl LedgerStore {
    /// Returns what the sign log of validator `me` must contain, given the last final block `tip`.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub fn expected_sign_log(&self, me: NodeId, tip: &FinalTip) -> Result<SignLogExpectation, StoreError> {
        if !self.has_signed()? {
            return Ok(SignLogExpectation::Fresh { first_epoch: Epoch(0) });
        }
        let round = query::tip(self).map_err(|error| StoreError::Corrupt { reason: error.to_string() })?.round;
        // A member's recovery ends the round, and does not log its votes for the blocks that it retains.
        let is_logged = |last: &Certificate| last.round == round && last.signatures.iter().any(|one| one.node == me);
        let last = self.block(tip.height)?.map(|stored| stored.certificate).filter(is_logged);
        Ok(SignLogExpectation::Existing { at_least: last.map(|last| VoteKey::of(&last.vote_of(me))) })
    }
}
