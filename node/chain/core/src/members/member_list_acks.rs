//! Tracks which members of a private mesh have reported a block with the current member list.
//!
//! A member without that block still serves the machines that it removes.

use std::collections::BTreeSet;

use mesh30k_ledger::types::{Height, NodeId};

/// The members that have acknowledged the last change of the member list.
#[derive(Clone, Debug, Default)]
pub struct MemberListAcks {
    members: BTreeSet<NodeId>,
    /// The first block at which this node saw `members`.
    since: Height,
    acked: BTreeSet<NodeId>,
}

impl MemberListAcks {
    /// Records the member list at this node's block `height`. Returns whether it has changed.
    pub fn observe(&mut self, members: BTreeSet<NodeId>, height: Height) -> bool {
        let has_changed = members != self.members;
        if has_changed {
            *self = Self {
                members,
                since: height,
                acked: BTreeSet::new(),
            };
        }
        has_changed
    }

    /// Records that `node` has reported block `height` on this node's branch.
    pub fn on_report(&mut self, node: NodeId, height: Height) {
        if height >= self.since {
            self.acked.insert(node);
        }
    }

    /// Returns the nodes in `members` that have not acknowledged exactly this member list.
    pub fn missing(&self, members: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let is_observed = *members == self.members;
        members
            .iter()
            .copied()
            .filter(|node| !is_observed || !self.acked.contains(node))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_report_of_the_removals_block_counts() {
        let remaining = BTreeSet::from([1, 2].map(NodeId));
        let mut acks = MemberListAcks::default();
        acks.observe(BTreeSet::from([1, 2, 3].map(NodeId)), Height(5));
        acks.on_report(NodeId(2), Height(8));
        assert_eq!(acks.missing(&remaining), [NodeId(1), NodeId(2)]);
        assert!(acks.observe(remaining.clone(), Height(9)));
        assert!(!acks.observe(remaining.clone(), Height(10)));
        acks.on_report(NodeId(1), Height(9));
        acks.on_report(NodeId(2), Height(8));
        assert_eq!(acks.missing(&remaining), [NodeId(2)]);
    }
}
