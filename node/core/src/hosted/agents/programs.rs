//! Slots whose work is an attached program's: they are armed when it has its answer.

use mesh30k_ledger::types::{AgentId, Capabilities};

use super::super::due::{Item, SlotKey, Step};
use super::super::environment::Environment;
use super::{HostedAgent, HostedAgents};
use crate::event::EventId;

/// What a slot hears of its program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramState {
    Working,
    Done,
    Failed,
}

impl HostedAgent {
    /// Whether a program outside the node does its work.
    #[must_use]
    pub const fn is_attached(&self) -> bool {
        self.capabilities & Capabilities::ATTACHED.0 != 0
    }
}

impl<H: Environment> HostedAgents<H> {
    /// How an agent's program fares with a staged event, before or after the prepare came.
    pub fn on_program(&mut self, now_us: i64, event: EventId, agent: AgentId, state: ProgramState) {
        if self.staged.contains_key(&event) {
            let key = SlotKey { event, agent, slot: agent };
            self.programs.insert(key, state);
            self.plan(now_us, Item::Step { step: Step::Start { key }, as_of_us: None });
        }
    }

    /// Whether an agent was told of its own slot, and has not lost it since.
    #[must_use]
    pub fn holds(&self, event: EventId, agent: AgentId) -> bool {
        self.slots.get(&SlotKey { event, agent, slot: agent }).is_some_and(|slot| !slot.is_lost())
    }
}
