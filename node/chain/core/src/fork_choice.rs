//! The fork choice rule of a private mesh.
//!
//! Two branches are compared at the first recovery in which they differ:
//!
//! 1. A node follows a recovery by itself only if an operator signed it, and no member reports that operator's removal.
//!    Any other recovery needs the consent of the node's owner, or the word of the operator that invited the node.
//! 2. An operator's recovery wins over the chain that it replaced, and over a plain member's recovery. A new round of
//!    the only validator, which starts by itself after a repair, counts as that replaced chain. Otherwise the later
//!    base block wins, and then the greater hash.
//! 3. A recovery loses if an operator has later blocks on another branch, where the signer is not an operator.
//!
//! A plain member's unproven word can thus make a node ask its owner, but can never make it change its branch.

use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{Hash, Height};
use serde::{Deserialize, Serialize};

use crate::branch::{Branch, BranchPoint, BranchStatus};

/// The chain that an operator had when it invited this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InvitedBranch {
    /// The [id](Branch::id) of its branch.
    pub branch: Hash,
    /// Its last final block.
    pub height: Height,
}

/// The branch of another node.
#[derive(Clone, Debug)]
pub struct PeerBranch {
    /// The verified recoveries.
    pub branch: Branch,
    /// What the peer says about its chain.
    pub status: BranchStatus,
    /// Whether the peer is an operator on this node's ledger.
    pub is_operator: bool,
    /// Whether the branch was verified from this node's current validators. Former ones could forge a base block.
    pub extends_own_chain: bool,
}

/// What a node does about a peer's branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForkVerdict {
    /// The peer has no block that conflicts with this node's branch.
    NoFork,
    /// This node's branch wins.
    Stay,
    /// This node must follow the given branch.
    Follow(Branch),
    /// The peer's branch would win, but has a recovery that only this node's owner can accept.
    NeedsConsent,
}

/// What a node knows when it compares branches.
#[derive(Clone, Copy, Debug)]
pub struct ForkChoice<'a> {
    /// The branch that the node follows.
    pub own: &'a Branch,
    /// Its last final block.
    pub height: Height,
    /// The operator keys after that block.
    pub operators: &'a [PublicKey],
    /// The recoveries that the node has abandoned. It never returns to one by itself.
    pub abandoned: &'a [Hash],
    /// The inviter's chain. It binds the node until the node has caught up with it.
    pub invited: Option<InvitedBranch>,
    /// The branches of all members that have answered.
    pub witnesses: &'a [PeerBranch],
}

impl ForkChoice<'_> {
    /// Compares the branch of `peer` with this node's.
    #[must_use]
    pub fn judge(&self, peer: &PeerBranch) -> ForkVerdict {
        let shared = self.own.shared_with(&peer.branch);
        let own = self.own.0.get(shared);
        // A node that is behind the base block may regard a removed machine as an operator.
        let is_overruled =
            own.is_some_and(|own| peer.is_operator && self.height >= own.base && peer.status.disowns(own));
        let Some(theirs) = peer.branch.0.get(shared) else {
            return match own {
                Some(own) if peer.status.height <= own.last => ForkVerdict::NoFork,
                Some(_) if is_overruled && self.invitation().is_none() => ForkVerdict::Follow(peer.branch.clone()),
                Some(_) => ForkVerdict::Stay,
                None => ForkVerdict::NoFork,
            };
        };
        if !is_overruled && own.is_some_and(|own| rank(own) > rank(theirs)) {
            return ForkVerdict::Stay;
        }
        let trusted = self.trusted_count(peer, shared);
        if trusted > shared { ForkVerdict::Follow(peer.branch.prefix(trusted)) } else { ForkVerdict::NeedsConsent }
    }

    fn invitation(&self) -> Option<InvitedBranch> {
        self.invited.filter(|invited| self.height < invited.height)
    }

    /// Returns how many of the peer's recoveries need no consent. This node already has the first `shared`.
    fn trusted_count(&self, peer: &PeerBranch, shared: usize) -> usize {
        let mut vouched = shared;
        if let Some(invited) = self.invitation() {
            let Some(prefix) = peer.branch.prefix_with_id(invited.branch) else { return shared };
            vouched = vouched.max(prefix.0.len());
        }
        let later = peer.branch.0.iter().enumerate().skip(vouched);
        // This node's ledger says nothing about the operators after the first recovery that it lacks.
        let trusted = later.take_while(|(index, point)| {
            let is_signer_known = *index > shared || self.knows_operator(peer, point);
            let mut dissenters = self.witnesses.iter().filter(|it| it.branch.shared_with(&peer.branch) == *index);
            is_signer_known && self.is_eligible(point) && !dissenters.any(|witness| witness.status.disowns(point))
        });
        vouched.saturating_add(trusted.count())
    }

    fn is_eligible(&self, point: &BranchPoint) -> bool {
        let keeps_invitation = self.invitation().is_none_or(|invited| point.last >= invited.height);
        point.is_by_operator && keeps_invitation && !self.abandoned.contains(&point.recovery)
    }

    fn knows_operator(&self, peer: &PeerBranch, point: &BranchPoint) -> bool {
        let is_proof_newer = peer.extends_own_chain && self.height < point.base;
        is_proof_newer || self.operators.contains(&point.signer)
    }
}

const fn rank(point: &BranchPoint) -> (bool, bool, Height, Hash) {
    (point.is_by_operator, !point.replaced.is_empty(), point.base, point.recovery)
}

#[cfg(test)]
mod tests;
