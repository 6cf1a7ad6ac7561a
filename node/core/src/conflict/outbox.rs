//! Suspicions on their way to coordinators.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::{AgentId, Hash, NodeId};

use super::Observation;
use crate::attached::Skill;
use crate::event::ConflictKind;

/// Bytes of a module and its input that go with a suspicion, at most; a larger task is not run again by a coordinator.
const MAX_WORK_BYTES: usize = 768 << 10;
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

/// What one report to a coordinator holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportKind {
    /// Suspicions that bring no task.
    Batch,
    /// One that does: it fills a message, and may wait long for its turn to run.
    Task,
}

/// Keeps the first suspicion of each kind against each agent, so that one liar crowds out no other. One with a receipt has a place of
/// its own: a probe comes again, a false receipt does not.
#[derive(Debug, Default)]
pub struct Outbox {
    waiting: BTreeMap<(AgentId, ConflictKind, bool), Suspicion>,
    bytes: usize,
}

impl Suspicion {
    /// One that is about no task.
    #[must_use]
    pub const fn new(agent: AgentId, observation: Observation) -> Self {
        Self { agent, observation, work: None }
    }

    /// Whether it would be a conflict if its reporter spoke the truth. What an attached agent answers is an opinion.
    #[must_use]
    pub fn is_coherent(&self) -> bool {
        let (Observation::Repeat { receipt, expected: other } | Observation::Output { receipt, found: other }) =
            &self.observation
        else {
            return !self.observation.is_too_large();
        };
        let report = &receipt.report;
        let fits = |work: &Work| (Hash::of(&work.module), Hash::of(&work.input)) == (report.module, report.input);
        report.agent == self.agent
            && report.output != *other
            && Skill::ALL.iter().all(|skill| skill.module() != report.module)
            && self.work.as_ref().is_none_or(fits)
    }

    fn work_bytes(&self) -> usize {
        self.work.as_ref().map_or(0, |work| work.module.len().saturating_add(work.input.len()))
    }
}

impl Outbox {
    /// False when there is no room. Where there is none for its task it goes without, and so to a person.
    pub fn push(&mut self, mut suspicion: Suspicion) -> bool {
        let subject = (suspicion.agent, suspicion.observation.kind(), suspicion.observation.receipt().is_some());
        if self.waiting.contains_key(&subject) {
            return true;
        }
        if self.waiting.len() >= MAX_WAITING {
            return false;
        }
        if suspicion.work_bytes() > MAX_WORK_BYTES.min(MAX_WAITING_BYTES.saturating_sub(self.bytes)) {
            suspicion.work = None;
        }
        self.bytes = self.bytes.saturating_add(suspicion.work_bytes());
        self.waiting.insert(subject, suspicion);
        true
    }

    /// One report's worth against each host: one that has many agents and is slow to answer for them must not hold up all others.
    pub fn take(&mut self, kind: ReportKind, host_of: impl Fn(AgentId) -> Option<NodeId>) -> Vec<Suspicion> {
        let (mut of_host, mut taken) = (BTreeMap::<_, usize>::new(), Vec::new());
        for suspicion in std::mem::take(self).waiting.into_values() {
            let count = of_host.entry(host_of(suspicion.agent)).or_default();
            if suspicion.work.is_some() == (kind == ReportKind::Task) && *count < kind.max_suspicions() {
                *count = count.saturating_add(1);
                taken.push(suspicion);
            } else {
                self.push(suspicion);
            }
        }
        taken
    }
}

impl ReportKind {
    #[must_use]
    pub const fn max_suspicions(self) -> usize {
        match self {
            Self::Batch => 64,
            Self::Task => 1,
        }
    }
}
