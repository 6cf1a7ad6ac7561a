//! Path and query parameters of `/v1/tasks`.

use mesh30k_ledger::types::Hash;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::output::LogStream;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::tasks::{FileSource, NamePattern, PartStatus, TaskState};

/// Query parameters of `GET /v1/tasks`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListParams {
    /// Only tasks in this state. A task with a non-zero exit code matches `failed` instead of
    /// `done`.
    pub state: Option<TaskState>,
    /// Only tasks with this name, or without a name and with this label. `*` and `?` are wildcards.
    pub name: Option<NamePattern>,
    /// Only tasks that have a name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub named: bool,
    /// Only the tasks of the token with this name.
    pub token: Option<AgentName>,
    /// Only the caller's own tasks.
    #[serde(default)]
    pub own: bool,
    /// Only tasks that are older than the task with this id.
    pub before: Option<String>,
    /// Maximum number of tasks. The default and the cap are 1,000.
    pub limit: Option<usize>,
}

/// Query parameters of `GET /v1/tasks/{id}`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeParams {
    /// Wait until the task's version is higher than this. Without it, the request does not wait.
    pub after: Option<u64>,
    /// Time to wait for a change, in milliseconds. Capped at one minute.
    #[serde(default)]
    pub wait_ms: u64,
}

/// Query parameters of `GET /v1/tasks/{id}/parts`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PartsParams {
    /// The index of the first part.
    #[serde(default)]
    pub from: u32,
    /// Maximum number of parts. The default and the cap are 10,000.
    pub limit: Option<usize>,
    /// List only the parts with this status.
    pub status: Option<PartStatus>,
}

/// Query parameters of `GET /v1/tasks/{id}/results`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EndedParams {
    /// Number of ended parts to skip.
    #[serde(default)]
    pub after: usize,
    /// Time to wait for a part to end, in milliseconds. Capped at one minute.
    #[serde(default)]
    pub wait_ms: u64,
    /// Add each output archive of up to 64 KiB to its row. A page then ends after 2 MiB of them.
    #[serde(default)]
    pub inline: bool,
}

/// Path parameters that select a part.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PartPath {
    pub id: String,
    /// The part's index, from 0.
    pub part: u32,
}

/// Query parameters of `GET /v1/tasks/{id}/parts/{part}/output`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OutputParams {
    /// Time to wait for the result, in milliseconds. Capped at one minute.
    #[serde(default)]
    pub wait_ms: u64,
    /// Keep protecting the output from eviction, until it is acknowledged.
    #[serde(default)]
    pub keep: bool,
    /// Number of bytes to skip.
    #[serde(default)]
    pub offset: u64,
    /// Fail unless the archive has this hash. It keeps a resumed download from mixing two results.
    pub hash: Option<Hash>,
}

/// Query parameters of `GET /v1/tasks/{id}/parts/{part}/output-hash`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RangeParams {
    /// Number of bytes to skip.
    pub offset: u64,
    /// Number of bytes to hash.
    pub bytes: u64,
}

/// Query parameters of `GET /v1/tasks/{id}/parts/{part}/live`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LiveParams {
    /// Number of bytes of stdout to skip.
    pub stdout: u64,
    /// Number of bytes of stderr to skip.
    pub stderr: u64,
}

/// Query parameters of `GET /v1/tasks/{id}/stopped-logs`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StoppedParams {
    /// The index of one part. The default is all parts.
    pub part: Option<u32>,
}

/// Query parameters of `GET /v1/tasks/{id}/parts/{part}/log`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LogParams {
    /// The stream to read.
    pub stream: LogStream,
    /// Number of bytes to skip.
    #[serde(default)]
    pub offset: u64,
}

/// Query parameters of `GET /v1/tasks/{id}/parts/{part}/files`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FilesParams {
    /// A file or directory in the job's working directory. The default is all of it.
    #[serde(default)]
    pub path: String,
    /// The default is the host while the part runs there, and else the checkpoint.
    pub source: Option<FileSource>,
}

/// Query parameters of `GET /v1/tasks/{id}/parts/{part}/file`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FileParams {
    /// The file's path in the job's working directory.
    pub path: String,
    /// The default is the host while the part runs there, and else the checkpoint.
    pub source: Option<FileSource>,
    /// Number of bytes to skip.
    #[serde(default)]
    pub offset: u64,
}

/// Query parameters of `POST /v1/tasks/{id}/parts/{part}/tunnel`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TunnelParams {
    /// The member that keeps the task for this node's owner. The task's id must then be complete.
    pub via: Option<u64>,
}
