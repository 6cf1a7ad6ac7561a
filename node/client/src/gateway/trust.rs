//! Decides which blocks a light client takes as final. Performs no I/O.
//!
//! Trust starts at the genesis, and passes from each validator set to the next by the rules of
//! [`Authority`]. Like a node, the client also holds each change against the blocks and the
//! operators that it has already seen.

use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::checkpoint::{Checkpoint, CheckpointError};
use mesh30k_ledger::finality::{Certificate, Commitment, Header};
use mesh30k_ledger::finality_proof::{self, FinalityProofError};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{BlockId, Epoch, Height, Round};
use mesh30k_ledger::validator_set_change::{
    ValidatorSetChange, ValidatorSetChangeError, needed_for_certificate, up_to,
};
use serde::{Deserialize, Serialize};

/// What the user trusts without a proof: the network's fingerprint, and its operators' checkpoint.
pub(super) struct Anchor {
    pub(super) genesis: Genesis,
    pub(super) context: ChainContext,
    checkpoint: Option<Checkpoint>,
}

/// What a light client has verified so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Verified {
    /// Every change of the validator set, oldest first.
    pub(super) changes: Vec<ValidatorSetChange>,
    newest: Option<(Height, BlockId)>,
    /// The operators in the newest proven state, with its height.
    operators: Option<(Height, Operators)>,
    /// How two proofs contradict each other. The client then accepts nothing more.
    fork: Option<String>,
    /// The gateway that proved the newest state.
    pub(super) gateway: Option<String>,
}

/// Why a block or a change of the validator set is not accepted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Distrust {
    /// The proof is false, or needs changes that the client does not have yet.
    #[error(transparent)]
    NotFinal(#[from] FinalityProofError),
    #[error(transparent)]
    Change(#[from] ValidatorSetChangeError),
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    #[error("block {0} is not part of the chain, because its validators had been replaced")]
    Dropped(Height),
    #[error("former operators signed its restart of the chain")]
    FormerOperators,
    #[error("its answer is from block {height}, but you have seen block {newest}")]
    Older { height: Height, newest: Height },
    #[error("{0}")]
    Fork(String),
}

impl Anchor {
    pub(super) fn new(genesis: Genesis, checkpoint: Option<Checkpoint>) -> Self {
        Self {
            context: genesis.context(),
            genesis,
            checkpoint,
        }
    }

    /// Returns the validators after `changes`, which are verified.
    fn authority(&self, changes: &[ValidatorSetChange]) -> Authority {
        Authority::resume(&self.genesis, &changes[changes.len().saturating_sub(2)..])
    }
}

impl Verified {
    /// Returns the epoch and the round after the last change.
    pub(super) fn place(&self) -> (Epoch, Round) {
        let last = self.changes.last();
        last.map_or((Epoch(0), Round(0)), ValidatorSetChange::leads_to)
    }

    /// Verifies and applies a change of the validator set. Ignores one that is not new.
    pub(super) fn follow(
        &mut self,
        anchor: &Anchor,
        change: ValidatorSetChange,
    ) -> Result<(), Distrust> {
        self.check_no_fork()?;
        if change.leads_to() <= self.place() {
            return Ok(());
        }

        anchor.authority(&self.changes).pass(&change)?;
        if let Some(checkpoint) = anchor.checkpoint {
            checkpoint.check_validators(change.leads_to().0, change.validators())?;
        }
        if let (ValidatorSetChange::Restart(restart), Some((height, operators))) =
            (&change, &self.operators)
            && !restart.applies_after(*height, operators)
        {
            return Err(Distrust::FormerOperators);
        }

        let last = change.last();
        if let Some((height, block)) = self.newest
            && (height > last.height || height == last.height && block != last.block)
        {
            return Err(self.stop(format!(
                "you have seen block {height} final, but the chain continues without it after \
                 block {}",
                last.height
            )));
        }
        self.changes.push(change);
        Ok(())
    }

    /// Checks that a block of any age is final, and remembers it if it is the newest.
    pub(super) fn accept_block(
        &mut self,
        anchor: &Anchor,
        header: &Header,
        commitment: &Commitment,
        certificate: &Certificate,
    ) -> Result<(), Distrust> {
        self.check_no_fork()?;
        let authority = anchor.authority(self.changes_for(anchor, certificate));
        finality_proof::check(&authority, header, commitment, certificate)?;
        if let Some(checkpoint) = anchor.checkpoint {
            checkpoint.check_header(header)?;
        }

        // A validator set certifies nothing beyond the change that ends its time.
        let earlier = up_to(&self.changes, header.epoch, header.round).len();
        if let Some(last) = self.changes.get(earlier).map(ValidatorSetChange::last)
            && (header.height > last.height
                || header.height == last.height && certificate.block != last.block)
        {
            return Err(Distrust::Dropped(header.height));
        }

        if let Some((height, block)) = self.newest
            && (header.height == height && certificate.block != block
                || header.height == height.next() && header.parent != block)
        {
            return Err(self.stop(format!("two different blocks {height} are certified")));
        }
        self.newest = self.newest.max(Some((header.height, certificate.block)));
        Ok(())
    }

    /// Fails if the state after this block is older than one that is known to be final.
    pub(super) fn check_is_newest(&self, anchor: &Anchor, height: Height) -> Result<(), Distrust> {
        let known = [
            self.newest.map(|(height, _)| height),
            self.changes.last().map(|change| change.last().height),
            anchor.checkpoint.map(|checkpoint| checkpoint.height),
        ];
        match known.into_iter().flatten().max() {
            Some(newest) if height < newest => Err(Distrust::Older { height, newest }),
            _ => Ok(()),
        }
    }

    /// Records the operators after the newest block.
    pub(super) fn set_operators(&mut self, height: Height, operators: Operators) {
        self.operators = Some((height, operators));
    }

    /// Returns the changes with which anyone can verify this certificate from the genesis.
    pub(super) fn changes_for(
        &self,
        anchor: &Anchor,
        certificate: &Certificate,
    ) -> &[ValidatorSetChange] {
        needed_for_certificate(&anchor.genesis.validators, &self.changes, certificate)
    }

    fn check_no_fork(&self) -> Result<(), Distrust> {
        match &self.fork {
            Some(fork) => Err(Distrust::Fork(fork.clone())),
            None => Ok(()),
        }
    }

    fn stop(&mut self, fork: String) -> Distrust {
        self.fork = Some(fork.clone());
        Distrust::Fork(fork)
    }
}

#[cfg(test)]
mod tests;
