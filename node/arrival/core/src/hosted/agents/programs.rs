//! Event handling for attached programs. An attached agent becomes ARMED when its program has an answer.

use mesh30k_ledger::types::{AgentId, Capabilities};

use super::super::due::{Item, SlotKey, Step};
use super::super::environment::Environment;
use super::{HostedAgent, HostedAgents};
use crate::event::EventId;

/// The progress of an attached program in one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramState {
    Working,
    Done,
    Failed,
}

impl HostedAgent {
    /// Returns whether an external program does this agent's work.
    #[must_use]
    pub const fn is_attached(&self) -> bool {
        self.capabilities & Capabilities::ATTACHED.0 != 0
    }
}

impl<H: Environment> HostedAgents<H> {
    /// Records a program's progress in an event. Has no effect unless the host has received the event. May be called
    /// before or after the prepare message arrives.
    pub fn on_program(&mut self, now_us: i64, event: EventId, agent: AgentId, state: ProgramState) {
        if self.staged.contains_key(&event) {
            let key = SlotKey { event, agent, slot: agent };
            self.programs.insert(key, state);
            self.plan(now_us, Item::Step { step: Step::Start { key }, as_of_us: None });
        }
    }

    /// Returns whether the agent is still an active primary: it received a prepare message, was not cancelled and
    /// reported no conflict.
    #[must_use]
    pub fn holds(&self, event: EventId, agent: AgentId) -> bool {
        self.slots.get(&SlotKey { event, agent, slot: agent }).is_some_and(|slot| !slot.is_lost())
    }
}
