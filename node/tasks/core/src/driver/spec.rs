//! What an attempt must do, and why it may end without a result.

use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::checkpoint::Checkpoint;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::NativeJob;

use crate::order::{AgentCall, Quote, RunId, Signed, Work};
use crate::record::{FreeOrder, Submission};
use crate::run::CallError;
use crate::schedule::{Candidate, CandidateId};
use crate::spec::{Program, TaskSpec};

/// The variable that tells a job the id of its task.
const TASK_ID_VARIABLE: &str = "MESH30K_TASK_ID";

/// A part, and the candidate that attempts it.
pub type AttemptId = (u32, CandidateId);

/// A candidate with what is needed to send it an order.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub candidate: Candidate,
    /// The agent that does the work. `None` only on a requester's own node that hosts no agents.
    pub agent: Option<AgentId>,
    /// The name of an attached agent.
    pub name: Option<AgentName>,
    pub quote: Option<Signed<Quote>>,
    /// The version of the native command or of the agent's program.
    pub fingerprint: Option<Hash>,
}

/// What an attempt must do.
#[derive(Clone, Debug)]
pub struct AttemptSpec {
    pub id: RunId,
    pub work: Work,
    /// The checkpoint from which a new run continues.
    pub resume: Option<Checkpoint>,
    pub target: Target,
    /// True if no other candidate can run the part.
    pub is_last_host: bool,
    pub is_free: bool,
    /// Set if the host may have this run already, for example from before a restart of this node.
    pub ordered_at: Option<TimeMs>,
    /// True if the part has tried this candidate before.
    pub is_repeating: bool,
}

/// The reason why an attempt ended without a result.
#[derive(Debug)]
pub enum AttemptError {
    Call(CallError),
    /// The task cannot pay for the run.
    Funding(Failure),
    /// The receipt was false.
    Lie,
    /// The run had not started, and never will.
    Withdrawn,
    /// The driver no longer wanted the run.
    Aborted,
    /// The task is ending, and the result cannot be collected now. It stays on the host, for a
    /// retry of the task.
    Detached,
    /// The task cannot continue on any host.
    Fatal(Failure),
}

impl Target {
    /// Returns the target of a free run that was placed before a restart.
    pub(super) const fn resumed(
        on: CandidateId,
        FreeOrder {
            agent,
            name,
            fingerprint,
        }: FreeOrder,
    ) -> Self {
        Self {
            candidate: Candidate::without_offer(on),
            agent,
            name,
            quote: None,
            fingerprint,
        }
    }

    /// Returns what this target would run for a part, without secrets.
    pub fn work(&self, submission: &Submission, part: u32) -> Option<Work> {
        let part = submission.spec.parts.get(part as usize)?;
        Some(match &submission.spec.program {
            Program::Wasm(program) => Work::Job(program.job(part)),
            // A run keeps its id, and the stream as its input, after that has been stored.
            Program::Native(program) if submission.spec.options.streams_stdin => {
                Work::Native(NativeJob {
                    stdin: BlobRef::of(b""),
                    ..program.job(part)
                })
            }
            Program::Native(program) => Work::Native(program.job(part)),
            Program::Agent(_) => {
                let skill = submission.agents?.skill?;
                Work::Call(AgentCall {
                    agent: self.agent?,
                    name: self.name?,
                    skill,
                    input: part.stdin,
                })
            }
        })
    }
}

/// Tells a native job the id of its task. An idempotent job does not learn it, because another task
/// may take its result from the cache.
pub(super) fn with_task_id(mut work: Work, spec: &TaskSpec) -> Work {
    if let Work::Native(job) = &mut work
        && !spec.program.is_idempotent()
    {
        job.env
            .insert(TASK_ID_VARIABLE.to_owned(), spec.id.to_string());
    }
    work
}

impl AttemptSpec {
    pub const fn attempt_id(&self) -> AttemptId {
        (self.id.part, self.target.candidate.id)
    }

    pub const fn host(&self) -> NodeId {
        self.target.candidate.id.host
    }

    /// Returns whether the placement must be on disk before the order is sent, so that this node
    /// finds the run again even after a power loss. An at-most-once part has a record of its own
    /// for that.
    pub(super) const fn needs_synced_placement(&self, submission: &Submission) -> bool {
        let spec = &submission.spec;
        let outlives_node = self.is_free && !self.target.candidate.is_local;
        let must_not_repeat =
            spec.options.is_group() || outlives_node && !spec.program.is_idempotent();
        must_not_repeat && self.ordered_at.is_none() && !spec.options.at_most_once
    }

    /// Returns when the run was ordered, if it must only be followed. A paid run may start again on
    /// a host that has lost it, unless it is part of a group.
    pub(super) fn followed_since(&self, submission: &Submission) -> Option<TimeMs> {
        self.ordered_at
            .filter(|_| self.is_free || submission.spec.options.is_group())
    }
}

impl AttemptError {
    /// Returns whether an at-most-once call has certainly not started. Other refusals can also
    /// interrupt a call.
    pub(super) const fn has_not_started(&self) -> bool {
        match self {
            Self::Funding(_) => true,
            Self::Call(CallError::Refused(failure)) => failure.code.has_not_started(),
            _ => false,
        }
    }
}

impl<E: Into<CallError>> From<E> for AttemptError {
    fn from(error: E) -> Self {
        Self::Call(error.into())
    }
}
