//! The last-writer-wins register of each agent name on one host.

use std::collections::{BTreeMap, VecDeque};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_arrival_core::event::{Event, EventId};
use mesh30k_ledger::types::Hash;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::time::MeshTimeUs;
use serde::{Deserialize, Serialize};

/// Number of cancelled switches that a node remembers. It far exceeds the number of contexts that
/// stay pinned.
const CANCELLED_MAX: usize = 4_096;
/// An applied switch that is dated further in the future than this came from a wrong clock.
const POSTDATED_US: i64 = 30_000_000;

/// Orders switches by their T. The content breaks a tie in the same way on every host.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
)]
pub struct Version {
    pub at: MeshTimeUs,
    /// The hash of the directory.
    pub tree: Hash,
}

impl Version {
    /// Returns the version that an event switches to, or `None` if it has no context.
    pub fn of(event: &Event) -> Option<Self> {
        event.context.as_ref().map(|context| Self {
            at: event.target,
            tree: context.tree.hash,
        })
    }
}

/// A version, with the certificate that proves it to other hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch<C> {
    pub version: Version,
    pub certificate: C,
}

/// The reason why a switch was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the agent already has the later context {}", .0.tree.short())]
pub struct Superseded(pub Version);

/// The contexts of a host's agents. The key is the name, which outlasts a restart of the agent's
/// program.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Registers<C> {
    current: BTreeMap<AgentName, Version>,
    /// The latest switch that each agent has refused.
    declined: BTreeMap<AgentName, Version>,
    /// The switches that `current` refers to.
    switches: Vec<Switch<C>>,
    /// The switches that their sender has cancelled, oldest first.
    cancelled: VecDeque<EventId>,
}

impl<C> Default for Registers<C> {
    fn default() -> Self {
        Self {
            current: BTreeMap::new(),
            declined: BTreeMap::new(),
            switches: Vec::new(),
            cancelled: VecDeque::new(),
        }
    }
}

impl<C: Clone + PartialEq> Registers<C> {
    /// Returns the context that an agent's next job gets.
    pub fn current(&self, name: AgentName) -> Option<Version> {
        self.current.get(&name).copied()
    }

    /// Returns the latest switch that an agent has made or refused. It catches up only with later
    /// ones.
    pub fn decided(&self, name: AgentName) -> Option<Version> {
        self.current(name).max(self.declined.get(&name).copied())
    }

    /// Returns the switches that are in force on this host.
    pub fn switches(&self) -> &[Switch<C>] {
        &self.switches
    }

    /// Iterates over the agents that have a context.
    pub fn iter(&self) -> impl Iterator<Item = (AgentName, Version)> {
        self.current.iter().map(|(name, version)| (*name, *version))
    }

    /// Changes an agent's context. It is idempotent.
    ///
    /// # Errors
    /// Fails if the agent has made a later switch.
    pub fn apply(&mut self, name: AgentName, switch: &Switch<C>) -> Result<(), Superseded> {
        if let Some(later) = self
            .current(name)
            .filter(|current| *current > switch.version)
        {
            return Err(Superseded(later));
        }
        self.current.insert(name, switch.version);
        if !self.switches.contains(switch) {
            self.switches.push(switch.clone());
        }
        self.drop_unused();
        Ok(())
    }

    /// Records that an agent keeps its context instead of `version`.
    pub fn decline(&mut self, name: AgentName, version: Version) {
        let latest = self.declined.entry(name).or_insert(version);
        *latest = version.max(*latest);
    }

    /// Moves postdated switches to `now`, so that they do not supersede new ones. Returns whether
    /// there were any.
    pub fn redate(&mut self, now: MeshTimeUs) -> bool {
        let in_force = self.switches.iter_mut().map(|switch| &mut switch.version);
        let versions = self
            .current
            .values_mut()
            .chain(self.declined.values_mut())
            .chain(in_force);
        let mut is_changed = false;
        for version in versions.filter(|version| version.at.since_us(now) > POSTDATED_US) {
            version.at = now;
            is_changed = true;
        }
        is_changed
    }

    /// Records that a switch was cancelled, so that no agent catches up with it. Returns `false` if
    /// it was already recorded.
    pub fn cancel(&mut self, event: EventId) -> bool {
        if self.is_cancelled(event) {
            return false;
        }
        if self.cancelled.len() >= CANCELLED_MAX {
            self.cancelled.pop_front();
        }
        self.cancelled.push_back(event);
        true
    }

    /// Returns whether a switch is known to be cancelled.
    pub fn is_cancelled(&self, event: EventId) -> bool {
        self.cancelled.contains(&event)
    }

    /// Removes everything about an agent.
    pub fn forget(&mut self, name: AgentName) {
        self.current.remove(&name);
        self.declined.remove(&name);
        self.drop_unused();
    }

    /// Records that a directory is gone, so that its agents catch up again.
    pub fn on_lost(&mut self, tree: Hash) {
        self.current.retain(|_, version| version.tree != tree);
        self.drop_unused();
    }

    fn drop_unused(&mut self) {
        self.switches.retain(|switch| {
            self.current
                .values()
                .any(|version| *version == switch.version)
        });
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn switch((at_us, content): (i64, u8)) -> Switch<()> {
        Switch {
            version: Version {
                at: MeshTimeUs(at_us),
                tree: Hash::of(&[content]),
            },
            certificate: (),
        }
    }

    proptest! {
        #[test]
        fn latest_switch_wins_in_any_order(writes in prop::collection::vec((0..5_i64, 0..3_u8), 1..12)) {
            let name = "solver".parse().unwrap();
            let mut registers = Registers::default();
            let mut latest = None;
            for write in writes.into_iter().map(switch) {
                latest = latest.max(Some(write.version));
                prop_assert_eq!(registers.apply(name, &write).is_ok(), latest == Some(write.version));
                prop_assert_eq!(registers.current(name), latest);
                prop_assert_eq!(registers.switches().len(), 1);
            }
        }
    }

    #[test]
    fn refusal_is_remembered_and_does_not_spread_the_switch() {
        let name = "solver".parse().unwrap();
        let earlier = switch((1, 1));
        let refused = switch((2, 2));
        let mut registers = Registers::default();
        registers.decline(name, refused.version);
        registers.apply(name, &earlier).unwrap();
        let restarted: Registers<()> =
            serde_json::from_str(&serde_json::to_string(&registers).unwrap()).unwrap();
        assert_eq!(restarted.decided(name), Some(refused.version));
        assert_eq!(restarted.switches(), [earlier]);
    }

    #[test]
    fn postdated_context_stays_until_the_next_switch() {
        let name = "solver".parse().unwrap();
        let mut registers = Registers::default();
        registers.apply(name, &switch((3_600_000_000, 1))).unwrap();
        assert!(registers.redate(MeshTimeUs(5)));
        assert!(!registers.redate(MeshTimeUs(5)));
        assert_eq!(registers.switches(), [switch((5, 1))]);
        assert!(registers.apply(name, &switch((4, 2))).is_err());
        registers.apply(name, &switch((6, 3))).unwrap();
    }
}
