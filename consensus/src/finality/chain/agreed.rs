//! The tracker's side of the [agreement](crate::finality::agreement): a vote waits until its block
//! is decided.

use mesh30k_ledger::block::Block;
use mesh30k_ledger::types::{BlockId, Height, TimeMs};

use super::{ChainAction, ChainTracker};
use crate::finality::body;

impl ChainTracker {
    /// Holds back the vote for each block that is executed from now on, until [`Self::on_agreed`]
    /// names the block.
    pub const fn await_agreement(&mut self) {
        self.awaits_agreement = true;
    }

    /// Permits the vote for an executed block.
    pub fn on_agreed(&mut self, now: TimeMs, block: BlockId) -> Vec<ChainAction> {
        let waiting = self
            .unfinal
            .iter_mut()
            .find(|unfinal| unfinal.block == block && !unfinal.is_agreed);
        let Some(waiting) = waiting else {
            return Vec::new();
        };
        waiting.is_agreed = true;
        if self.halt.is_halted() {
            Vec::new()
        } else {
            self.advance(now)
        }
    }

    /// Returns the ids of the executed blocks that are not final, lowest first.
    pub fn unfinal_blocks(&self) -> impl Iterator<Item = BlockId> {
        self.unfinal.iter().map(|unfinal| unfinal.block)
    }

    /// Returns a block with more than `f` votes at `height`, so that at least one is from an honest
    /// validator.
    pub fn vouched(&self, height: Height) -> Option<BlockId> {
        let blocks = || self.vote_set.at(height).map(|signed| signed.vote.block);
        blocks().find(|block| {
            blocks().filter(|other| other == block).count() > self.config.faulty_max()
        })
    }

    /// Forgets all executed blocks that are not final, because another block was decided in place
    /// of the lowest. This validator has voted for none of them.
    pub fn discard_unfinal(&mut self) {
        self.unfinal.clear();
    }

    /// Returns whether the block's transactions and signature belong to its header.
    pub fn is_intact(&self, block: &Block) -> bool {
        body::check(block, &self.config.validators, &self.config.context).is_ok()
    }
}
