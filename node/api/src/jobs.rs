//! `/v1/jobs`: the work that runs or waits on this machine. Every request requires the owner token.

use std::fmt;

use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_tasks_core::users::person::Person;
use mesh30k_types::native::Capacity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/jobs`, `POST /v1/jobs/drain` and `POST /v1/jobs/resume`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobList {
    /// Whether the node refuses new jobs.
    pub is_draining: bool,
    /// Whether the node is draining and has neither jobs nor uncollected results, so that a restart
    /// repeats no work.
    pub is_drained: bool,
    /// Oldest first.
    pub jobs: Vec<JobRow>,
    /// The results that a restart would lose.
    pub uncollected: Vec<UncollectedResults>,
}

/// A run on this machine, for this node or another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobRow {
    /// A number that is unique until the node restarts.
    pub id: u64,
    pub person: Person,
    pub kind: JobKind,
    pub state: JobState,
    /// The command without its arguments, the module's hash, or the agent's name. It is shortened
    /// and escaped.
    pub program: String,
    /// Absent for a model call.
    pub task: Option<Hash>,
    /// What the job holds while it runs. All zero for calls, because the node does not limit
    /// attached programs.
    pub needs: Capacity,
    /// Time since the job entered this machine's queue.
    pub age_ms: u64,
}

/// What a job executes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobKind {
    Native,
    Wasi,
    /// A task's call to an attached agent.
    Agent,
    /// A streamed call to a language model, or the memory of a loaded model.
    Model,
}

/// Whether a job makes progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobState {
    /// The job waits for its inputs, its environment or resources.
    Queued,
    Running,
    /// The job has started, and waits for a thaw, for funds, or for cores that the owner or a more
    /// important job has taken.
    Paused,
}

/// Finished jobs whose requester has not confirmed that it has their results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UncollectedResults {
    pub requester: NodeId,
    pub count: usize,
}

/// The body of `POST /v1/jobs/stop`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StopJobs {
    pub ids: Vec<u64>,
}

/// The response of `POST /v1/jobs/stop`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoppedJobs {
    pub stopped: Vec<JobRow>,
    /// The ids that match no job. Their jobs may have just ended.
    pub unknown: Vec<u64>,
}

impl fmt::Display for JobKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(match self {
            Self::Native => "native",
            Self::Wasi => "wasi",
            Self::Agent => "agent",
            Self::Model => "model",
        })
    }
}

impl fmt::Display for JobState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(match self {
            Self::Queued => "queued",
            Self::Running => "running",
            Self::Paused => "paused",
        })
    }
}
