//! Suspicions on their way to coordinators.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::AgentId;

use super::Observation;
use crate::event::ConflictKind;

/// Bytes of a module and its input that go with a suspicion, at most; a larger task is not run again by a coordinator.
pub const MAX_WORK_BYTES: usize = 768 << 10;
/// Suspicions that wait, and the bytes of their tasks, at most.
const MAX_WAITING: usize = 4_096;
const MAX_WAITING_BYTES: usize = 8 << 20;

/// What a node saw of an agent. By itself it changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Suspicion {
    pub agent: AgentId,
    pub observation: Observation,
    /// What its receipt is about. It is not logged.
    pub work: Option<Work>,
}

/// All it takes to run a task again.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Work {
    pub module: Vec<u8>,
    pub input: Vec<u8>,
}

/// Keeps the first suspicion of each kind against each agent, so that one liar crowds out no other.
#[derive(Debug, Default)]
pub struct Outbox {
    waiting: BTreeMap<(AgentId, ConflictKind), Suspicion>,
    bytes: usize,
}

impl Suspicion {
    /// One that is about no task.
    #[must_use]
    pub const fn new(agent: AgentId, observation: Observation) -> Self {
        Self { agent, observation, work: None }
    }
}

impl Work {
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.module.len().saturating_add(self.input.len())
    }
}

impl Outbox {
    /// False when there is no room.
    pub fn push(&mut self, mut suspicion: Suspicion) -> bool {
        let subject = (suspicion.agent, suspicion.observation.kind());
        if self.waiting.contains_key(&subject) {
            return true;
        }
        suspicion.work.take_if(|work| work.bytes() > MAX_WORK_BYTES);
        let bytes = self.bytes.saturating_add(suspicion.work.as_ref().map_or(0, Work::bytes));
        let has_room = self.waiting.len() < MAX_WAITING && bytes <= MAX_WAITING_BYTES;
        if has_room {
            self.bytes = bytes;
            self.waiting.insert(subject, suspicion);
        }
        has_room
    }

    /// Empties it.
    pub fn take(&mut self) -> Vec<Suspicion> {
        std::mem::take(self).waiting.into_values().collect()
    }
}
