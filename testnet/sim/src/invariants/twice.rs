//! Invariant: no agent releases the same result twice. If an event has side effects, an agent and
//! its standby never both release.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::AgentId;

use super::{Fact, Invariant};

#[derive(Default)]
struct Seen {
    effects: bool,
    /// The `(slot, agent)` pair of every release.
    releases: BTreeSet<(AgentId, AgentId)>,
}

#[derive(Default)]
pub(super) struct NoDuplicateRelease {
    events: BTreeMap<EventId, Seen>,
}

impl Invariant for NoDuplicateRelease {
    fn name(&self) -> &'static str {
        "no duplicate release"
    }

    fn see(&mut self, fact: &Fact<'_>) -> Option<String> {
        match *fact {
            Fact::Dispatched { event, effects, .. } => {
                self.events.entry(event).or_default().effects |= effects
            }
            Fact::Closed { event, .. } => {
                self.events.remove(&event);
            }
            Fact::Released {
                event, agent, slot, ..
            } => {
                let seen = self.events.entry(event).or_default();
                let others = (slot, AgentId(0))..=(slot, AgentId(u64::MAX));
                if seen.effects && seen.releases.range(others).next().is_some() {
                    return Some(format!(
                        "the work of agent {slot} was released twice in event {event}, which has \
                         side effects"
                    ));
                }
                if !seen.releases.insert((slot, agent)) {
                    return Some(format!("agent {agent} released twice in event {event}"));
                }
            }
            _ => {}
        }
        None
    }
}
