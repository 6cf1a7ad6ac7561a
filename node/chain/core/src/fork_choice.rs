//! The fork choice rule of a private mesh.
//!
//! Two branches are compared at the first recovery in which they differ:
//!
//! 1. A node follows a recovery by itself only if an operator signed it, and no member reports that operator's removal.
//!    Any other recovery needs the consent of the node's owner, or the word of the operator that invited the node.
//! 2. An operator's recovery wins over a plain member's. A branch that an operator has forced wins over one that none
//!    has. Between two forced branches, the later base block wins, and then the greater hash. Between two others, the
//!    one with more blocks since the fork wins, and the blocks of a side that kept its validators count four times.
//! 3. A recovery loses if an operator has later blocks on another branch, where the signer is not an operator.
//!    Promotions after the fork do not count: they neither save a plain member's recovery nor defeat a new operator's.
//!
//! A plain member's unproven word can thus make a node ask its owner, but can never make it change its branch.
//! Heights only grow, and a node reads its own last. Two nodes therefore never yield to each other.

use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{Hash, Height};
use serde::{Deserialize, Serialize};

use crate::branch::{Branch, BranchPoint, BranchStatus};

/// The weight of a block on a side that kept its validators. That side wins if both sides kept running, but a validator
/// that returns with a few unknown blocks does not undo a recovery that has long been in use.
const INCUMBENT_WEIGHT: u64 = 4;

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
    /// The last block for which a member has shown a certificate. It is zero for a guest, and if no member disagrees.
    pub proven_height: Height,
    /// Whether the peer is a confirmed operator on this node's ledger, or an operator in a newer invitation token.
    pub is_operator: bool,
    /// Whether the branch was verified from this node's current validators. Former ones could forge a base block.
    pub extends_own_chain: bool,
}

impl PeerBranch {
    /// Returns the last proven block on a `prefix` of this branch. The validators of the prefix certified the base of
    /// the next recovery, but its signer alone vouches for all later blocks.
    fn proven_height_of(&self, prefix: &Branch) -> Height {
        let next = self.branch.0.get(prefix.0.len());
        next.map_or(self.proven_height, |next| next.base.min(self.proven_height))
    }

    /// Returns whether this branch left the chain of `point` before its signer became an operator. The two branches
    /// have their first `shared` recoveries in common.
    fn missed_promotion(&self, shared: usize, point: &BranchPoint) -> bool {
        let Some(rival) = self.branch.0.get(shared) else { return false };
        point.is_by_operator && rival.last < point.base && !rival.operators.contains(&point.signer)
    }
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
    /// The `operators` that a newer invitation token or an abandoned ledger does not confirm. The node may not have
    /// replayed their removal yet.
    pub unconfirmed_operators: &'a [PublicKey],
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
        let is_overruled = own.is_some_and(|own| {
            peer.is_operator
                && self.height >= own.base
                && peer.status.disowns(own)
                && !peer.missed_promotion(shared, own)
        });
        let loses_to = |theirs: &Branch| is_overruled || self.loses_to(theirs, peer.proven_height_of(theirs));
        if peer.branch.0.len() == shared {
            return match own {
                Some(own) if peer.status.height <= own.last => ForkVerdict::NoFork,
                Some(_) if self.invitation().is_none() && loses_to(&peer.branch) => {
                    ForkVerdict::Follow(peer.branch.clone())
                }
                Some(_) => ForkVerdict::Stay,
                None => ForkVerdict::NoFork,
            };
        }
        if !loses_to(&peer.branch) {
            return ForkVerdict::Stay;
        }
        let trusted = peer.branch.prefix(self.trusted_count(peer, shared));
        if trusted.0.len() > shared && loses_to(&trusted) {
            ForkVerdict::Follow(trusted)
        } else {
            ForkVerdict::NeedsConsent
        }
    }

    /// Applies rule 2 to another branch, which has reached `their_height`.
    fn loses_to(&self, branch: &Branch, their_height: Height) -> bool {
        let shared = self.own.shared_with(branch);
        let own = self.own.0.get(shared);
        let theirs = branch.0.get(shared);
        let is_outranked = own.map(rank) < theirs.map(rank);
        let first_points = || own.into_iter().chain(theirs);
        if self.invitation().is_some() || first_points().any(|point| !point.is_by_operator) {
            return is_outranked;
        }
        let is_forced = |side: &Branch| side.0.iter().skip(shared).any(|point| point.is_forced && point.is_by_operator);
        match (is_forced(self.own), is_forced(branch)) {
            (true, true) => is_outranked,
            (true, false) => false,
            (false, true) => true,
            // This node still downloads the blocks before the fork, so it does not know the length of its side.
            (false, false) if own.is_some_and(|own| self.height < own.base) => false,
            (false, false) => {
                let fork = first_points().map(|point| point.last).min().unwrap_or(self.height);
                let own_weight = weight(own, fork, self.height_of_own_side());
                let their_weight = weight(theirs, fork, their_height);
                own_weight < their_weight || (own_weight == their_weight && is_outranked)
            }
        }
    }

    /// Includes the other members on this branch, so that a node does not change sides only because it lags.
    fn height_of_own_side(&self) -> Height {
        let allies = self.witnesses.iter().filter(|witness| witness.branch == *self.own);
        allies.map(|ally| ally.proven_height).fold(self.height, Ord::max)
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
        let trusted = later.take_while(|(index, point)| {
            // Validators that collude can certify false operators, so a known operator must vouch for a new one.
            let is_proof_newer = *index > shared || (peer.extends_own_chain && self.height < point.base);
            let is_signer_known = if self.operators.contains(&point.signer) {
                peer.is_operator || !self.unconfirmed_operators.contains(&point.signer)
            } else {
                peer.is_operator && is_proof_newer
            };
            let mut dissenters = self.witnesses.iter().filter(|it| it.branch.shared_with(&peer.branch) == *index);
            is_signer_known
                && self.is_eligible(point)
                && !dissenters.any(|witness| self.reports_removal(witness, point))
        });
        vouched.saturating_add(trusted.count())
    }

    /// A former validator can certify a base block at any height. A witness therefore need not have reached the base
    /// if it has a later block than this node, on whose ledger the signer is still an operator.
    fn reports_removal(&self, witness: &PeerBranch, point: &BranchPoint) -> bool {
        let status = &witness.status;
        let was_operator = status.height > self.height && self.operators.contains(&point.signer);
        status.disowns(point) || (was_operator && !status.operators.contains(&point.signer))
    }

    fn is_eligible(&self, point: &BranchPoint) -> bool {
        let keeps_invitation = self.invitation().is_none_or(|invited| point.last >= invited.height);
        point.is_by_operator && keeps_invitation && !self.abandoned.contains(&point.recovery)
    }
}

/// Weighs the blocks after `fork` on a side that begins with the recovery `first`, if any. The new round of a repaired
/// only validator replaces nobody.
fn weight(first: Option<&BranchPoint>, fork: Height, height: Height) -> u64 {
    let blocks = height.0.saturating_sub(fork.0);
    let is_incumbent = first.is_none_or(|point| point.replaced.is_empty());
    if is_incumbent { blocks.saturating_mul(INCUMBENT_WEIGHT) } else { blocks }
}

const fn rank(point: &BranchPoint) -> (bool, bool, Height, Hash) {
    (point.is_by_operator, !point.replaced.is_empty(), point.base, point.recovery)
}

#[cfg(test)]
mod tests;
