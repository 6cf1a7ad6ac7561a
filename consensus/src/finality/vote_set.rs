//! The vote set: at most one vote per validator and height, within a bounded window.

use std::collections::BTreeMap;

use mesh30k_ledger::finality::{Certificate, Lock, SignedVote, ValidatorSet, Vote};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{Hash, Height, NodeId};

use super::sign_log::VoteKey;

/// The content of a vote without its signer. Two votes match if their subjects are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subject {
    key: VoteKey,
    /// Height of the block.
    pub height: Height,
    /// Id of the block voted for.
    pub block: Hash,
    pub parent: Hash,
    /// Hash of the block's execution result. It commits to the state, the transaction outcomes and
    /// the block history.
    pub commitment: Hash,
    lock: Option<Lock>,
    context: ChainContext,
}

impl Subject {
    /// Returns the subject of a vote.
    pub fn of_vote(vote: &Vote) -> Self {
        Self {
            key: VoteKey::of(vote),
            height: vote.height,
            block: vote.block,
            parent: vote.parent,
            commitment: vote.commitment,
            lock: vote.lock,
            context: vote.context,
        }
    }

    /// Returns the subject of a certificate.
    pub fn of_certificate(certificate: &Certificate) -> Self {
        Self::of_vote(&certificate.vote_of(NodeId(0)))
    }

    /// Returns the vote's position. A validator may vote at most once per position.
    pub fn key(&self) -> VoteKey {
        self.key
    }
}

/// The result of adding a vote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Added {
    /// The vote is new and counts towards the quorum.
    New,
    /// The same vote is already in the set.
    Duplicate,
    /// The validator has already cast a different vote, which is returned here. Only that first
    /// vote counts.
    Conflict(Box<SignedVote>),
}

/// The votes of one epoch and round. The caller must verify votes before adding them.
#[derive(Clone, Debug, Default)]
pub struct VoteSet {
    heights: BTreeMap<Height, BTreeMap<NodeId, SignedVote>>,
}

impl VoteSet {
    /// Returns what `add` would return for this vote, without changing the set.
    pub fn compare(&self, vote: &Vote) -> Added {
        match self.get(vote.height, vote.validator) {
            None => Added::New,
            Some(known) if Subject::of_vote(&known.vote) == Subject::of_vote(vote) => {
                Added::Duplicate
            }
            Some(known) => Added::Conflict(Box::new(*known)),
        }
    }

    /// Adds a vote unless its validator already has one at that height.
    pub fn add(&mut self, vote: SignedVote) -> Added {
        let outcome = self.compare(&vote.vote);
        if outcome == Added::New {
            self.heights
                .entry(vote.vote.height)
                .or_default()
                .insert(vote.vote.validator, vote);
        }
        outcome
    }

    /// Returns a validator's vote at a height.
    pub fn get(&self, height: Height, validator: NodeId) -> Option<&SignedVote> {
        self.heights.get(&height)?.get(&validator)
    }

    /// Returns all votes at a height.
    pub fn at(&self, height: Height) -> impl Iterator<Item = &SignedVote> {
        self.heights
            .get(&height)
            .into_iter()
            .flat_map(BTreeMap::values)
    }

    /// Returns the matching votes at a height if there are at least `quorum` of them.
    pub fn quorum(&self, height: Height, quorum: usize) -> Option<Vec<SignedVote>> {
        self.at(height).find_map(|candidate| {
            let equal: Vec<SignedVote> = self.equal_to(candidate).copied().collect();
            (equal.len() >= quorum).then_some(equal)
        })
    }

    /// Returns whether the vote at a height is split. In a split vote, no result can reach a quorum
    /// even if all remaining validators vote for it.
    pub fn is_split(&self, height: Height, set: &ValidatorSet) -> bool {
        let voted = self.at(height).count();
        let most = self
            .at(height)
            .map(|vote| self.equal_to(vote).count())
            .max()
            .unwrap_or(0);
        most.saturating_add(set.len().saturating_sub(voted)) < set.quorum()
    }

    /// Removes all votes below a height.
    pub fn prune_below(&mut self, height: Height) {
        self.heights = self.heights.split_off(&height);
    }

    /// Returns the number of votes in the set.
    pub fn len(&self) -> usize {
        self.heights.values().map(BTreeMap::len).sum()
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.heights.is_empty()
    }

    fn equal_to<'a>(&'a self, vote: &SignedVote) -> impl Iterator<Item = &'a SignedVote> {
        let subject = Subject::of_vote(&vote.vote);
        self.at(vote.vote.height)
            .filter(move |other| Subject::of_vote(&other.vote) == subject)
    }
}

/// Splits a certificate into its individual votes.
pub(super) fn votes_of(certificate: &Certificate) -> Vec<SignedVote> {
    let signatures = certificate.signatures.iter();
    let vote = |node| certificate.vote_of(node);
    signatures
        .map(|one| SignedVote {
            vote: vote(one.node),
            signature: one.signature,
        })
        .collect()
}
