//! Chain recovery on a node that did not receive the restart command.
//!
//! The node obtains the validator-set changes from a peer and verifies them from the genesis. It
//! then accepts the blocks that the command retained and continues with the new validator set.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_consensus::finality::FinalTip;
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::authority::{Authority, AuthorityError};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::finality::{Certificate, ValidatorSet};
use mesh30k_ledger::query;
use mesh30k_ledger::restart::changes_of;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{Epoch, Height, NodeId, Round};
use mesh30k_ledger::validator_set_change::{BlockResult, ValidatorSetChange, up_to};

use super::branch::{Branch, BranchPoint};
use crate::store::LedgerStore;

/// A peer's proof of the current validator set. It contains consecutive validator-set changes and a
/// certificate signed by the resulting set.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct ValidatorSetProof {
    /// The changes, oldest first.
    pub validator_set_changes: Vec<ValidatorSetChange>,
    /// A certificate signed by the last validator set, proving that the set has produced a block.
    /// Without it, a node could follow a restart command that was signed but never applied.
    ///
    /// `None` if the peer has more changes to send. The next change then serves as the proof.
    pub certificate: Option<Certificate>,
}

/// The reason a validator-set proof was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValidatorSetProofError {
    /// The proof fails verification.
    #[error(
        "the validator-set changes in the proof do not link the known validator set to the proof's \
         certificate"
    )]
    Authority(#[from] AuthorityError),
    /// The last validator set has not certified a block yet.
    #[error("the validators of epoch {epoch}, round {round} have not certified a block yet")]
    NotInUse { epoch: Epoch, round: Round },
    /// The change would revert a block that is final on this node.
    #[error(
        "the validator-set change to round {round} starts after block {last}, but block {own} is \
         already final on this node"
    )]
    RevertsFinalBlock {
        round: Round,
        last: Height,
        own: Height,
    },
}

/// An error from writing a validator-set change.
#[derive(Debug, thiserror::Error)]
pub enum ApplySetChangeError {
    /// The member that signed the recovery was removed by one of the retained blocks.
    #[error("node {0} signed a recovery, but is no longer a member")]
    Removed(NodeId),
    /// The state cannot be read.
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
    #[error("ledger storage failed")]
    Storage(#[from] StoreError),
}

impl ValidatorSetProof {
    /// Verifies the proof starting from the trusted validator set in `authority`, and returns the
    /// validator set after the last change.
    ///
    /// Only the changes in this proof need to be in memory, regardless of the length of the chain's
    /// history.
    pub fn verify(&self, mut authority: Authority) -> Result<Authority, ValidatorSetProofError> {
        let trusted_place = authority.place();
        let ahead = self
            .validator_set_changes
            .iter()
            .skip_while(|handover| handover.leads_to() <= trusted_place);
        for (number, handover) in (1..).zip(ahead) {
            authority
                .pass(handover)
                .map_err(|source| AuthorityError::ValidatorSetChange { number, source })?;
        }

        let Some(certificate) = &self.certificate else {
            return Ok(authority);
        };
        authority.check(certificate)?;
        let (epoch, round) = authority.place();
        if (certificate.epoch, certificate.round) != (epoch, round) {
            return Err(ValidatorSetProofError::NotInUse { epoch, round });
        }
        Ok(authority)
    }

    /// Returns the last block on `branch` whose existence the proof shows, starting from the
    /// validator set `authority`.
    pub fn proven_height(&self, authority: Authority, branch: &Branch) -> Option<Height> {
        let trusted_place = authority.place();
        self.verify(authority).ok()?;
        let mut height = None;
        for change in self
            .validator_set_changes
            .iter()
            .skip_while(|change| change.leads_to() <= trusted_place)
        {
            // Trust no height after a recovery from another branch. Any former member can sign a
            // recovery, and then certify any height.
            if !branch.admits(change) {
                return change.restart_terms().map(|terms| terms.base.height);
            }
            height = Some(change.last().height);
        }
        self.certificate
            .as_ref()
            .map(|certificate| certificate.height)
            .or(height)
    }

    /// Returns whether a node with this final state must ignore the proof, because it contains a
    /// recovery that drops a final block, or that a removed member or replaced operators signed.
    /// [`Self::verify`] cannot detect these, because it has no state.
    pub fn contradicts(&self, state: &dyn StateRead) -> Result<bool, StateError> {
        let round = query::tip(state)?.round;
        for handover in self
            .validator_set_changes
            .iter()
            .filter(|handover| handover.leads_to().1 > round)
        {
            let applies = match handover {
                ValidatorSetChange::Restart(signed) => signed.applies_to(state)?,
                ValidatorSetChange::Recovery(recovery) => recovery.applies_to(state)?,
                ValidatorSetChange::Voted(_) => true,
            };
            if !applies {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the restart that ends the round of `authority`, if the current operators in this
    /// final `state` signed it.
    pub fn restart_by_operators(
        &self,
        authority: Authority,
        state: &dyn StateRead,
    ) -> Result<Option<BranchPoint>, StateError> {
        let (_, round) = authority.place();
        let next = self
            .in_use()
            .iter()
            .find(|change| change.leads_to().1 > round);
        let Some(ValidatorSetChange::Restart(signed)) = next else {
            return Ok(None);
        };

        let restart = BranchPoint::of_terms(&signed.terms);
        let operators = query::operators(state)?;
        let is_signed = operators.count_valid(&restart.recovery, &signed.signatures)
            >= usize::from(operators.threshold);
        Ok((is_signed && self.verify(authority).is_ok()).then_some(restart))
    }

    /// Returns the changes that are proven to have taken effect: those up to the round of the
    /// latest certificate. A later change alone proves nothing, because operators can sign several
    /// restarts from one block.
    fn in_use(&self) -> &[ValidatorSetChange] {
        let changes = &self.validator_set_changes;
        let latest = self
            .certificate
            .as_ref()
            .or_else(|| changes.last().map(ValidatorSetChange::certificate));
        let Some(latest) = latest else { return &[] };
        up_to(changes, latest.epoch, latest.round)
    }
}

/// Holds a verified restart command until the node reaches the last block of the old round.
#[derive(Debug, Default)]
pub struct RecoveryFollower {
    /// The change, and the validator set that it replaces.
    next: Option<(ValidatorSetChange, ValidatorSet)>,
}

impl RecoveryFollower {
    /// Verifies a peer's proof against `authority`. `place` is this node's current epoch and round.
    ///
    /// Only the next validator-set change is considered; later ones are handled when the node
    /// reaches them. Returns `true` if that change is a restart command. A change decided by vote
    /// needs no handling here, because executing its block applies it.
    ///
    /// # Errors
    /// Returns a [`ValidatorSetProofError`] and leaves the follower unchanged.
    pub fn on_proof(
        &mut self,
        proof: &ValidatorSetProof,
        authority: Authority,
        tip: &FinalTip,
        place: (Epoch, Round),
    ) -> Result<bool, ValidatorSetProofError> {
        let voters = authority.validators().clone();
        proof.verify(authority)?;
        let next = proof
            .in_use()
            .iter()
            .find(|handover| handover.leads_to() > place);
        let Some(next) = next.filter(|next| next.restart_terms().is_some()) else {
            return Ok(false);
        };
        let last = next.last();
        if tip.height > last.height {
            return Err(ValidatorSetProofError::RevertsFinalBlock {
                round: next.leads_to().1,
                last: last.height,
                own: tip.height,
            });
        }
        self.next = Some((next.clone(), voters));
        Ok(true)
    }

    /// Returns whether `block` is the next block and is retained by the restart command. A retained
    /// block needs no quorum of votes, but its certificate must be valid otherwise, because the
    /// node stores it and serves it in proofs.
    pub fn keeps(&self, tip: &FinalTip, block: &Block, certificate: &Certificate) -> bool {
        let Some((change, voters)) = &self.next else {
            return false;
        };
        let Some(terms) = change.restart_terms() else {
            return false;
        };

        let header = &block.header;
        let result = BlockResult::of(certificate);
        (result.height, result.block) == (header.height, block.id())
            && (certificate.epoch, certificate.round, certificate.parent)
                == (header.epoch, header.round, header.parent)
            && header.height == tip.height.next()
            && terms.retained.contains(&result)
            && certificate.check_signatures(voters, &terms.context).is_ok()
    }

    /// Removes and returns the pending change if `tip` is the last block before it.
    pub fn due(&mut self, tip: &FinalTip) -> Option<ValidatorSetChange> {
        let here = BlockResult {
            height: tip.height,
            block: tip.block,
            commitment: tip.commitment,
        };
        self.next
            .take_if(|(change, _)| change.last() == here)
            .map(|(change, _)| change)
    }
}

impl LedgerStore {
    /// Applies a validator-set change by writing the new set and round. The chain must be final
    /// exactly up to the old set's last block.
    ///
    /// # Errors
    /// Fails on a storage error, or if the change is a recovery by a removed member.
    pub fn apply_set_change(
        &self,
        handover: &ValidatorSetChange,
    ) -> Result<(), ApplySetChangeError> {
        if let ValidatorSetChange::Recovery(recovery) = handover
            && !recovery.applies_to(self)?
        {
            return Err(ApplySetChangeError::Removed(recovery.survivor.node));
        }
        let changes = changes_of(self, handover)?;
        Ok(self.write_set_change(&changes, handover, None)?)
    }
}

#[cfg(test)]
pub(crate) mod tests;
