//! Bounded queue of unverified misbehaviour reports ([`Suspicion`]s) waiting to be sent to
//! coordinators.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::Skill;
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::job::Job;

use super::Observation;
use super::observation::Topic;

/// Maximum size of the task attached to a suspicion, in bytes. Its files are not included.
const MAX_WORK_BYTES: usize = 768 << 10;
/// Queue limits: the number of suspicions, and the total size of their attached tasks in bytes.
const MAX_WAITING: usize = 4_096;
const MAX_WAITING_BYTES: usize = 8 << 20;
/// Maximum number of waiting opinions. The rest of the queue is reserved for evidence.
const MAX_OPINIONS: usize = 1_024;

/// An unverified report about an agent. It has no effect until a coordinator has checked it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Suspicion {
    pub agent: AgentId,
    pub observation: Observation,
    /// The task that the receipt refers to. It is not stored in the log.
    pub work: Option<Work>,
}

/// What a coordinator needs to re-execute a task.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Work {
    pub job: Job,
    /// The encoded ticket that lets the coordinator fetch the job's files.
    pub ticket: Vec<u8>,
}

/// The kind of report sent to a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportKind {
    /// Several suspicions without attached tasks.
    Batch,
    /// One suspicion with an attached task. The task can fill a whole message, and the coordinator
    /// may take a long time to re-execute it.
    Task,
}

/// Deduplicating queue of suspicions. It keeps one for each agent and topic, so one dishonest
/// agent cannot fill it.
///
/// Suspicions with a task receipt are deduplicated separately. A wrong digest is detected again in
/// the next event, but a false receipt is seen only once and must not be dropped.
#[derive(Debug, Default)]
pub struct Outbox {
    waiting: BTreeMap<(AgentId, Topic, bool), Suspicion>,
    bytes: usize,
    opinions: usize,
}

impl Suspicion {
    /// Creates a suspicion without an attached task.
    pub const fn new(agent: AgentId, observation: Observation) -> Self {
        Self {
            agent,
            observation,
            work: None,
        }
    }

    /// Returns `true` if the report is self-consistent and describes a conflict. Returns `false`
    /// for the answer of an attached agent, because such answers are not reproducible.
    pub fn is_coherent(&self) -> bool {
        let (Observation::Repeat {
            receipt,
            expected: other,
        }
        | Observation::Output {
            receipt,
            found: other,
        }) = &self.observation
        else {
            return !self.observation.is_malformed();
        };
        let report = &receipt.report;
        let fits =
            |work: &Work| (work.job.module.hash, work.job.hash()) == (report.module, report.input);
        report.agent == self.agent
            && report.output != *other
            && Skill::ALL
                .iter()
                .all(|skill| skill.module() != report.module)
            && self.work.as_ref().is_none_or(fits)
    }

    fn work_bytes(&self) -> usize {
        self.work
            .as_ref()
            .map_or(0, |work| borsh::object_length(work).unwrap_or(usize::MAX))
    }
}

impl Outbox {
    /// Queues a suspicion, or returns `false` if the queue is full. An attached task is dropped if
    /// it does not fit. The coordinator then cannot re-execute the task, so an operator must review
    /// the conflict.
    pub fn push(&mut self, mut suspicion: Suspicion) -> bool {
        let subject = (
            suspicion.agent,
            suspicion.observation.topic(),
            suspicion.observation.receipt().is_some(),
        );
        if self.waiting.contains_key(&subject) {
            return true;
        }
        let is_opinion = suspicion.observation.is_opinion();
        if self.waiting.len() >= MAX_WAITING || is_opinion && self.opinions >= MAX_OPINIONS {
            return false;
        }

        self.opinions = self.opinions.saturating_add(is_opinion.into());
        if suspicion.work_bytes() > MAX_WORK_BYTES.min(MAX_WAITING_BYTES.saturating_sub(self.bytes))
        {
            suspicion.work = None;
        }
        self.bytes = self.bytes.saturating_add(suspicion.work_bytes());
        self.waiting.insert(subject, suspicion);
        true
    }

    /// Dequeues suspicions, at most one full message per accused host. This limit prevents a slow
    /// host with many agents from delaying reports about other hosts.
    pub fn take(
        &mut self,
        kind: ReportKind,
        host_of: impl Fn(AgentId) -> Option<NodeId>,
    ) -> Vec<Suspicion> {
        let mut of_host = BTreeMap::<_, usize>::new();
        let mut taken = Vec::new();
        for suspicion in std::mem::take(self).waiting.into_values() {
            let count = of_host.entry(host_of(suspicion.agent)).or_default();
            if suspicion.work.is_some() == (kind == ReportKind::Task)
                && *count < kind.max_suspicions()
            {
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
    pub const fn max_suspicions(self) -> usize {
        match self {
            Self::Batch => 64,
            Self::Task => 1,
        }
    }
}
