//! Branches of the chain.
//!
//! A recovery replaces the validators without their votes, so they may continue the old chain
//! elsewhere. Only a recovery can fork the chain in this way. The list of its recoveries therefore
//! identifies a branch of a private mesh. On a public network, a branch lists only the restarts
//! that the node's owner had to accept.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::authority::Authority;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::finality::Certificate;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{BlockId, Hash, Height, NodeId, Round};
use mesh30k_ledger::validator_set_change::{RestartTerms, ValidatorSetChange};
use serde::{Deserialize, Serialize};

/// Returns whether `theirs` proves that the current validators certified a different block at the
/// height of this node's certificate `own`. A certificate from an earlier round does not count: its
/// validators may have been replaced, or a recovery has already chosen between its branches.
pub fn proves_fork(current: &Authority, own: &Certificate, theirs: &Certificate) -> bool {
    theirs.height == own.height
        && theirs.block != own.block
        && (theirs.epoch, theirs.round) == current.place()
        && current.check(theirs).is_ok()
}

/// The summary of a verified recovery.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, Serialize, Deserialize)]
pub struct BranchPoint {
    /// The hash of the signed terms.
    pub recovery: Hash,
    /// The round that the recovery starts.
    pub round: Round,
    /// The signer's key, if it was an operator's after the base block.
    pub operator: Option<PublicKey>,
    /// The last block that the old validators certified.
    pub base: Height,
    /// The last block that the recovery keeps.
    pub last: Height,
    /// The blocks from `base` to `last`.
    pub kept: Vec<BlockId>,
    /// The validators that lost their seats.
    pub replaced: Vec<NodeId>,
}

impl BranchPoint {
    /// Summarises `change`, or returns `None` if it is not a recovery.
    pub fn of(change: &ValidatorSetChange) -> Option<Self> {
        let ValidatorSetChange::Recovery(recovery) = change else {
            return None;
        };
        let operator = recovery
            .is_by_operator()
            .then_some(recovery.survivor.account_key);
        Some(Self {
            operator,
            replaced: recovery.replaced.clone(),
            ..Self::of_terms(&recovery.terms)
        })
    }

    /// Summarises which blocks a recovery or a restart keeps.
    pub(crate) fn of_terms(terms: &RestartTerms) -> Self {
        let retained = terms.retained.iter().map(|result| result.block);
        Self {
            recovery: terms.signing_hash(),
            round: terms.round,
            operator: None,
            base: terms.base.height,
            last: terms.last().height,
            kept: std::iter::once(terms.base.block).chain(retained).collect(),
            replaced: Vec::new(),
        }
    }

    /// Returns whether the recovery leaves out this block of the round that it ends.
    pub fn drops(&self, height: Height, block: BlockId) -> bool {
        height >= self.base && !self.kept.contains(&block)
    }
}

/// The recoveries of a chain, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch(pub Vec<BranchPoint>);

impl Branch {
    /// Returns the branch of a chain with these validator-set changes.
    pub fn of(changes: &[ValidatorSetChange]) -> Self {
        Self(changes.iter().filter_map(BranchPoint::of).collect())
    }

    /// Returns a hash that is equal on two nodes exactly if they follow the same branch.
    pub fn id(&self) -> Hash {
        Hash::of(&encode(&self.0))
    }

    /// Returns the branch with the first `count` recoveries.
    pub fn prefix(&self, count: usize) -> Self {
        Self(self.0.iter().take(count).cloned().collect())
    }

    /// Returns the prefix that has this id. It may be the whole branch.
    pub fn prefix_with_id(&self, id: Hash) -> Option<Self> {
        (0..=self.0.len())
            .rev()
            .map(|count| self.prefix(count))
            .find(|prefix| prefix.id() == id)
    }

    /// Returns the number of recoveries that both branches have.
    pub fn shared_with(&self, other: &Self) -> usize {
        self.0
            .iter()
            .zip(&other.0)
            .take_while(|(own, theirs)| own == theirs)
            .count()
    }

    /// Returns the recovery that ends `round`.
    pub fn end_of(&self, round: Round) -> Option<&BranchPoint> {
        self.0.iter().find(|point| point.round > round)
    }

    /// Returns whether the recovery that ends `round` lists this block as kept. Returns `false` for
    /// blocks before the recovery's base.
    pub fn keeps(&self, round: Round, block: BlockId) -> bool {
        self.end_of(round)
            .is_some_and(|end| end.kept.contains(&block))
    }

    /// Returns whether the recovery that ends `round` leaves out this block.
    pub fn drops(&self, round: Round, height: Height, block: BlockId) -> bool {
        self.end_of(round)
            .is_some_and(|end| end.drops(height, block))
    }

    /// Returns `false` if `change` is a recovery that does not belong to this branch.
    pub fn admits(&self, change: &ValidatorSetChange) -> bool {
        BranchPoint::of(change).is_none_or(|point| self.0.contains(&point))
    }
}

/// A node's unverified report of its own branch and last block.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct BranchStatus {
    /// The [id](Branch::id) of the branch that the node follows.
    pub branch: Hash,
    /// The last final block.
    pub height: Height,
    /// The operator keys after that block.
    pub operators: Vec<PublicKey>,
}
