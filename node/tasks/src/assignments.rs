//! Assignment of parts to agents. All parts of an escrow are placed together, to spread them across agents and hosts.

use std::collections::BTreeSet;

use hashlink::linked_hash_map::{Entry, LinkedHashMap};
use mesh30k_ledger::types::{AgentId, EscrowId, NodeId};
use mesh30k_tasks_core::placement::Choice;

/// Maximum number of escrows in the placement cache. The oldest is evicted first.
const ESCROWS_MAX: usize = 64;

/// The agent assigned to a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Assignee {
    pub(super) agent: AgentId,
    pub(super) host: NodeId,
}

#[derive(Debug, Default)]
struct Assignment {
    by_part: Vec<Assignee>,
    failed: BTreeSet<AgentId>,
}

/// Cache of the part-to-agent assignments of recent escrows.
#[derive(Debug, Default)]
pub(super) struct Assignments {
    escrows: LinkedHashMap<EscrowId, Assignment>,
}

impl Assignments {
    /// Returns the agent assigned to a part. Returns `None` if the escrow's parts have not been placed yet, or if that
    /// agent has failed.
    pub(super) fn get(&self, escrow: &EscrowId, part: u32) -> Option<Assignee> {
        let assignment = self.escrows.get(escrow)?;
        let places = assignment.by_part.len();
        // If there are fewer agents than parts, assign the parts round-robin.
        let at = usize::try_from(part).ok()?.checked_rem(places)?;
        assignment.by_part.get(at).copied().filter(|assignee| !assignment.failed.contains(&assignee.agent))
    }

    /// Returns the agents that failed to complete a part of this escrow.
    pub(super) fn failed(&self, escrow: &EscrowId) -> BTreeSet<AgentId> {
        self.escrows.get(escrow).map(|assignment| assignment.failed.clone()).unwrap_or_default()
    }

    /// Records the placement of all parts of an escrow.
    pub(super) fn place(&mut self, escrow: EscrowId, choices: &[Choice]) {
        let by_part = choices.iter().map(|choice| Assignee { agent: choice.agent, host: choice.host }).collect();
        self.entry(escrow).by_part = by_part;
    }

    /// Records that an agent failed to complete its part.
    pub(super) fn fail(&mut self, escrow: EscrowId, agent: AgentId) {
        self.entry(escrow).failed.insert(agent);
    }

    fn entry(&mut self, escrow: EscrowId) -> &mut Assignment {
        if !self.escrows.contains_key(&escrow) && self.escrows.len() >= ESCROWS_MAX {
            self.escrows.pop_front();
        }
        match self.escrows.entry(escrow) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Assignment::default()),
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;

    use super::*;

    fn choice(agent: u64) -> Choice {
        Choice { agent: AgentId(agent), host: NodeId(agent % 3), price_uftns: 1 }
    }

    const ESCROW: Hash = Hash([1; 32]);

    #[test]
    fn parts_are_assigned_round_robin() {
        let mut assignments = Assignments::default();
        assert_eq!(assignments.get(&ESCROW, 0), None);
        assignments.place(ESCROW, &[choice(1), choice(2), choice(3)]);
        let agents: BTreeSet<_> = (0..3).map(|part| assignments.get(&ESCROW, part).unwrap().agent).collect();
        assert_eq!(agents.len(), 3);
        assert_eq!(assignments.get(&ESCROW, 3), assignments.get(&ESCROW, 0));
    }

    #[test]
    fn failed_agent_is_not_assigned_again() {
        let mut assignments = Assignments::default();
        assignments.place(ESCROW, &[choice(1), choice(2)]);
        assignments.fail(ESCROW, AgentId(1));
        assert_eq!(assignments.get(&ESCROW, 0), None);
        assert!(assignments.get(&ESCROW, 1).is_some());
        assert_eq!(assignments.failed(&ESCROW), BTreeSet::from([AgentId(1)]));
    }

    #[test]
    fn oldest_escrow_is_evicted() {
        let mut assignments = Assignments::default();
        for at in 0..=u8::try_from(ESCROWS_MAX).unwrap() {
            assignments.place(Hash([at; 32]), &[choice(1)]);
        }
        assert_eq!(assignments.escrows.len(), ESCROWS_MAX);
        assert!(assignments.get(&Hash([0; 32]), 0).is_none());
    }
}
