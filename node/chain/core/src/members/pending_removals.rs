//! The removals from a private mesh that some members have not confirmed.
//!
//! Such a member may still serve the removed machine. The record is stored, so that a restart does
//! not end the warning.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{Height, MemberName, NodeId};
use serde::{Deserialize, Serialize};

/// Tracks removals from the member list until every remaining member has reported a block that
/// contains them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingRemovals {
    /// The other members, and the block at which this node first saw that list.
    members: BTreeMap<NodeId, MemberName>,
    since: Height,
    /// The block that each member has yet to report.
    awaited: BTreeMap<NodeId, Height>,
    /// The latest removed member, and the number of removals since all were last confirmed.
    latest: Option<(MemberName, usize)>,
}

impl PendingRemovals {
    /// Records the other members at this node's block `height`.
    pub fn observe(&mut self, members: BTreeMap<NodeId, MemberName>, height: Height) {
        // While the ledger is being synced again, it lacks members that were never removed.
        if height < self.since || members == self.members {
            return;
        }

        let before = std::mem::replace(&mut self.members, members);
        self.since = height;
        self.awaited
            .retain(|node, _| self.members.contains_key(node));
        for (node, name) in before {
            if self.members.contains_key(&node) {
                continue;
            }

            let earlier = self.latest.take().map_or(0, |(_, count)| count);
            self.latest = Some((name, earlier.saturating_add(1)));
            self.awaited = self.members.keys().map(|node| (*node, height)).collect();
        }
        self.forget_if_confirmed();
    }

    /// Records that `node` has reported block `height` on this node's branch.
    pub fn on_report(&mut self, node: NodeId, height: Height) {
        self.awaited
            .retain(|other, awaited| *other != node || height < *awaited);
        self.forget_if_confirmed();
    }

    /// Returns a warning in the form `problem; advice`, unless all removals are confirmed.
    pub fn warning(&self) -> Option<String> {
        let (name, count) = self.latest.as_ref()?;
        let removals = match count {
            1 => format!("the removal of {name} is"),
            _ => format!("{count} removals, the last of which is that of {name}, are"),
        };
        let members = self
            .awaited
            .keys()
            .filter_map(|node| self.members.get(node));
        let members: Vec<&str> = members.map(MemberName::as_str).collect();
        Some(format!(
            "{removals} not confirmed by {}, which may still serve a removed machine; reconnect or \
             stop the members that have not confirmed",
            members.join(", ")
        ))
    }

    fn forget_if_confirmed(&mut self) {
        if self.awaited.is_empty() {
            self.latest = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(nodes: &[u64]) -> BTreeMap<NodeId, MemberName> {
        nodes
            .iter()
            .map(|node| (NodeId(*node), format!("m{node}").parse().unwrap()))
            .collect()
    }

    #[test]
    fn removal_is_shown_until_every_member_has_reported_its_block() {
        let mut removals = PendingRemovals::default();
        removals.observe(members(&[1, 2, 3]), Height(5));
        removals.observe(members(&[1]), Height(0));
        assert_eq!(removals.warning(), None);

        removals.observe(members(&[1, 2]), Height(9));
        removals.on_report(NodeId(1), Height(9));
        removals.on_report(NodeId(2), Height(8));
        removals.observe(members(&[1, 2, 4]), Height(10));
        let warning = removals.warning().unwrap();
        assert!(
            warning.starts_with("the removal of m3 is not confirmed by m2, which"),
            "{warning}"
        );

        removals.on_report(NodeId(2), Height(9));
        assert_eq!(removals.warning(), None);
    }
}
