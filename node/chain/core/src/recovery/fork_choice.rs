//! The fork choice rule of a private mesh.
//!
//! A node follows a recovery automatically if a current operator signed or follows it, and if it
//! keeps every block that this node or another member has. If such a recovery drops a block, the
//! node stops and asks its owner. Any other recovery causes only a warning. A node therefore never
//! undoes a final block without its owner's consent.
//!
//! A new member has no blocks to lose. It follows the branch that its invitation names.

use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::records::Tip;
use mesh30k_ledger::types::{Hash, Height};
use serde::{Deserialize, Serialize};

use super::branch::{Branch, BranchPoint, BranchStatus};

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
    /// The peer's unverified report of its chain.
    pub status: BranchStatus,
    /// Whether the peer is a confirmed operator on this node's ledger, or an operator in a newer
    /// invitation token.
    pub is_operator: bool,
    /// Whether the branch was verified starting from this node's current validators. Former
    /// validators could forge a base block.
    pub extends_own_chain: bool,
}

/// What a node does about a peer's branch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForkVerdict {
    /// The peer has no block that conflicts with this node's branch.
    NoFork,
    /// The peer has blocks that this node has decided not to follow.
    Stay,
    /// This node follows the given branch, and loses no block.
    Follow(Branch),
    /// The operators' recovery with this hash drops blocks. This node stops until its owner
    /// decides.
    Stop(Hash),
    /// The peer follows a recovery that no current operator has signed or follows.
    Unauthorised,
}

/// The local inputs to the fork choice rule.
#[derive(Clone, Copy, Debug)]
pub struct ForkChoice<'a> {
    /// The branch that the node follows.
    pub own: &'a Branch,
    /// The node's last final block.
    pub tip: &'a Tip,
    /// Whether the node has halted. Its blocks may then not be ancestors of a recovery's base
    /// block.
    pub is_halted: bool,
    /// The operator keys at `tip`, except those that a newer invitation token or an abandoned
    /// ledger does not confirm.
    pub operators: &'a [PublicKey],
    /// The hashes of the recoveries that the node's owner has rejected.
    pub rejected: &'a [Hash],
    /// The inviter's chain. The node must follow it until it has reached the inviter's height.
    pub invited: Option<InvitedBranch>,
    /// The branches of all members that have answered.
    pub members: &'a [PeerBranch],
}

impl ForkChoice<'_> {
    /// Compares the branch of `peer` with this node's, at the first recovery in which they differ.
    pub fn judge(&self, peer: &PeerBranch) -> ForkVerdict {
        let shared = self.own.shared_with(&peer.branch);
        let own_next = self.own.0.get(shared);
        let Some(next) = peer.branch.0.get(shared) else {
            let has_dropped_blocks = own_next.is_some_and(|own| peer.status.height > own.last);
            return if has_dropped_blocks {
                ForkVerdict::Stay
            } else {
                ForkVerdict::NoFork
            };
        };

        if let Some(invited) = self.invitation() {
            match peer.branch.prefix_with_id(invited.branch) {
                Some(inviters) if inviters.0.len() > shared => {
                    return ForkVerdict::Follow(inviters);
                }
                Some(_) => {}
                None => return ForkVerdict::Unauthorised,
            }
        }

        if self.rejected.contains(&next.recovery) {
            return ForkVerdict::Stay;
        }
        if !self.is_authorised(peer, next) {
            return ForkVerdict::Unauthorised;
        }

        let keeps_own_blocks = own_next.is_none()
            && peer.extends_own_chain
            && (!self.is_halted || peer.branch.keeps(self.tip.round, self.tip.block))
            && !peer
                .branch
                .drops(self.tip.round, self.tip.height, self.tip.block);
        if !keeps_own_blocks || self.is_disputed(peer, shared, next) {
            return ForkVerdict::Stop(next.recovery);
        }

        // A node that was offline for long may have missed several recoveries. Follow all that pass
        // the same checks.
        let missed = peer
            .branch
            .0
            .iter()
            .enumerate()
            .skip(shared)
            .take_while(|(index, point)| {
                self.is_authorised(peer, point)
                    && !self.rejected.contains(&point.recovery)
                    && !self.is_disputed(peer, *index, point)
            });
        ForkVerdict::Follow(peer.branch.prefix(shared.saturating_add(missed.count())))
    }

    fn invitation(&self) -> Option<InvitedBranch> {
        self.invited
            .filter(|invited| self.tip.height < invited.height)
    }

    fn is_authorised(&self, peer: &PeerBranch, point: &BranchPoint) -> bool {
        let keeps_invitation = self
            .invitation()
            .is_none_or(|invited| point.last >= invited.height);
        let is_signed = point
            .operator
            .is_some_and(|signer| self.operators.contains(&signer));
        keeps_invitation && (is_signed || peer.is_operator)
    }

    /// Returns whether another member reports blocks that `point` drops, or the removal of its
    /// signer. `point` is at `index` in the branch of `peer`. A report needs no proof, because it
    /// only makes this node ask its owner.
    fn is_disputed(&self, peer: &PeerBranch, index: usize, point: &BranchPoint) -> bool {
        // A removed operator that was also the only validator can certify a base block at any
        // height.
        let signer = point
            .operator
            .filter(|signer| self.operators.contains(signer));
        let reports_removal = |status: &BranchStatus| {
            status.height > self.tip.height
                && signer.is_some_and(|signer| !status.operators.contains(&signer))
        };

        let mut others = self
            .members
            .iter()
            .filter(|member| member.branch.shared_with(&peer.branch) == index);
        others.any(|member| {
            member.branch.0.len() > index
                || member.status.height > point.last
                || reports_removal(&member.status)
        })
    }
}

#[cfg(test)]
mod tests;
