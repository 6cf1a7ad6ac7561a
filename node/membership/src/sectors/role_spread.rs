//! Load spreading in a large private mesh.
//!
//! The ledger's leader, the coordinator and a cluster lead each exchange messages with every
//! member. The founder's machine would otherwise keep all three roles. So the coordinator hands over
//! if it also leads the ledger, and neither of the two stays a cluster lead. The ledger's leader
//! never moves for this reason.

use std::collections::BTreeSet;

use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::TimeUs;

use super::members::FEW_MEMBERS;

/// How long the ledger must have had the same leader. Roles do not move while elections go on.
const SETTLED_US: i64 = 60_000_000;
/// Minimum interval between handovers of the coordinator. One that fails costs an election.
const HANDOVER_EVERY_US: i64 = 30 * 60_000_000;

/// What the coordinator should do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Advice {
    /// Keep these nodes from leading clusters.
    Relieve(BTreeSet<NodeId>),
    HandOver,
}

/// The coordinator's sans-IO rule for moving roles.
#[derive(Debug, Default)]
pub(super) struct RoleSpread {
    /// The ledger's last known leader, and since when it leads.
    ledger_leader: Option<(NodeId, TimeUs)>,
    handed_over_at: Option<TimeUs>,
}

impl RoleSpread {
    /// Returns the advice for the coordinator `me`, or `None` if nothing should change.
    pub(super) fn poll(
        &mut self,
        now: TimeUs,
        me: NodeId,
        members: usize,
        ledger_leader: Option<NodeId>,
    ) -> Option<Advice> {
        if members <= FEW_MEMBERS {
            return Some(Advice::Relieve(BTreeSet::new()));
        }

        let leader = ledger_leader?;
        self.ledger_leader.take_if(|(known, _)| *known != leader);
        let (_, since) = *self.ledger_leader.get_or_insert((leader, now));
        if now.since_us(since) < SETTLED_US {
            return None;
        }

        let may_hand_over = self
            .handed_over_at
            .is_none_or(|at| now.since_us(at) >= HANDOVER_EVERY_US);
        if leader == me && may_hand_over {
            self.handed_over_at = Some(now);
            return Some(Advice::HandOver);
        }
        Some(Advice::Relieve(BTreeSet::from([me, leader])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId(1);

    /// Polls once a second for an hour. Returns the seconds at which the coordinator hands over.
    fn handovers(members: usize, ledger_leader: impl Fn(i64) -> u64) -> Vec<i64> {
        let mut spread = RoleSpread::default();
        let mut seconds = Vec::new();
        for second in 0..3_600 {
            let leader = Some(NodeId(ledger_leader(second)));
            let advice = spread.poll(TimeUs(second * 1_000_000), ME, members, leader);
            if advice == Some(Advice::HandOver) {
                seconds.push(second);
            }
        }
        seconds
    }

    #[test]
    fn coordinator_hands_over_seldom_and_only_in_a_large_and_stable_mesh() {
        assert_eq!(handovers(64, |_| 1), [60, 1_860]);
        assert!(handovers(32, |_| 1).is_empty());
        assert!(handovers(64, |_| 2).is_empty());
        assert!(handovers(64, |second| 1 + u64::from(second % 50 == 0)).is_empty());
    }

    #[test]
    fn coordinator_and_ledger_leader_are_relieved() {
        let mut spread = RoleSpread::default();
        let leader = NodeId(2);
        assert_eq!(spread.poll(TimeUs(0), ME, 64, Some(leader)), None);
        assert_eq!(
            spread.poll(TimeUs(SETTLED_US), ME, 64, Some(leader)),
            Some(Advice::Relieve(BTreeSet::from([ME, leader])))
        );
    }
}
