//! `/v1/tasks`: the tasks that this node runs for its clients.
//!
//! | route | request | response |
//! |---|---|---|
//! | `POST /v1/tasks` | [`TaskSpec`] | [`TaskStatus`] |
//! | `GET /v1/tasks?state=S&name=GLOB&token=NAME&own=BOOL&before=ID&limit=N` | | [`TaskPage`] |
//! | `POST /v1/tasks/cancel` | [`CancelRequest`] | [`CancelAnswer`], once the cancellations are on disk |
//! | `GET /v1/tasks/{id}?after=VERSION&wait_ms=MS` | | [`TaskStatus`], once its version exceeds `after` |
//! | `GET /v1/tasks/{id}/parts?from=N&limit=N&status=S` | | a page of [`PartRow`]s, by index |
//! | `GET /v1/tasks/{id}/results?after=N&wait_ms=MS&inline=BOOL` | | a page of [`PartRow`]s, in the order in which they ended |
//! | `GET /v1/tasks/{id}/running` | | the [`PartRow`]s of the parts that are on a host now |
//! | `GET /v1/tasks/{id}/overview` | | [`PartsOverview`] |
//! | `GET /v1/tasks/{id}/usage` | | a [`PartUsage`] for each of up to 256 running parts |
//! | `GET /v1/tasks/{id}/parts/{part}/tails` | | [`PartTails`] |
//! | `GET /v1/tasks/{id}/parts/{part}/output?wait_ms=MS&keep=BOOL&offset=N` | | the output archive, or 204 if there is none yet |
//! | `GET /v1/tasks/{id}/parts/{part}/output-hash?offset=N&bytes=N` | | the BLAKE3 hash of a range of that archive |
//! | `GET /v1/tasks/{id}/parts/{part}/live?stdout=N&stderr=N` | | [`LiveFrame`]s, until the attempt ends |
//! | `POST /v1/tasks/{id}/stdin` | the stdin of a task with `streams_stdin` | [`TaskStatus`], once that or the part has ended |
//! | `GET /v1/tasks/{id}/parts/{part}/log?stream=stdout&offset=N` | | [`LogChunk`] |
//! | `POST /v1/tasks/{id}/acknowledge` | [`AcknowledgeRequest`] | [`TaskStatus`] |
//! | `GET /v1/tasks/{id}/revision?number=N` | | [`RevisionAnswer`] |
//! | `GET /v1/tasks/{id}/timeline` | | [`TimelineEntry`] list, oldest first |
//! | `POST /v1/tasks/{id}/cancel` | | [`TaskStatus`], once its results are paid or after 20 s |
//! | `POST /v1/tasks/{id}/retry` | [`RetryRequest`] | [`TaskStatus`] |
//! | `POST /v1/tasks/{id}/prove` | | one [`ProofRow`] per host that signed a false receipt |
//! | `GET /v1/quotes` | | [`QuotesAnswer`] |
//!
//! Every request needs a token. Only the owner token can prove and get quotes. A spending token
//! needs job rights to submit and retry here; without them, it uses [`crate::calls`]. A token can
//! read and cancel only its own tasks. An id may be abbreviated to a unique prefix.
//!
//! A model call or a damaged task has only a status. Its parts and its timeline are empty, and the
//! other routes answer 409.

mod overview;
mod params;
mod revision;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::features::carbon::{Intensity, Location};
use mesh30k_ledger::features::escrow::Mandate;
use mesh30k_ledger::types::{Hash, NodeId, TxId, Uftns};
pub use mesh30k_tasks_core::filter::{NamePattern, TaskFilter};
pub use mesh30k_tasks_core::record::{REVISIONS_MAX, Revision};
pub use mesh30k_tasks_core::schedule::choice::{CallEstimate, Choice, LeftCopy, LeftReason};
pub use mesh30k_tasks_core::schedule::work_time::WorkSource;
pub use mesh30k_tasks_core::spec::group::{Comparison, GroupStatus, PartStart};
pub use mesh30k_tasks_core::spec::minimum::Minimum;
pub use mesh30k_tasks_core::spec::origin::Origin;
pub use mesh30k_tasks_core::spec::secrets::Secrets;
pub use mesh30k_tasks_core::spec::{
    AgentQuery, MAX_COST_DEFAULT, NativeProgram, NewCode, NewInputs, NewLimits, PARTS_MAX,
    PartSpec, Pool, Prefer, Program, TaskOptions, TaskSpec, Verify, WasmProgram, check_name,
};
pub use mesh30k_tasks_core::status::{
    Bill, ModelCallStatus, PartResult, PartRun, PartStatus, PartTime, Stage, TaskProgress,
    TaskState, TaskStatus, TimelineEntry,
};
use mesh30k_types::failure::Failure;
use mesh30k_types::live_files::FileList;
use mesh30k_types::output::LogStream;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::overview::{HostParts, PartSpan, PartsOverview};
pub use self::params::{
    ChangeParams, EndedParams, FileParams, FilesParams, ListParams, LiveParams, LogParams,
    OutputParams, PartPath, PartsParams, RangeParams, StoppedParams, TunnelParams,
};
pub use self::revision::{RevisionAnswer, RevisionParams};
use crate::calls::Content;

/// Maximum and default number of tasks in a [`TaskPage`].
pub const TASKS_PAGE_MAX: usize = 1_000;
/// Maximum and default number of rows in a response to `GET /v1/tasks/{id}/parts`.
pub const PARTS_PAGE_MAX: usize = 10_000;
/// Maximum number of rows in a response to `GET /v1/tasks/{id}/results` or
/// `GET /v1/tasks/{id}/running`.
pub const RESULTS_PAGE_MAX: usize = 1_000;

/// Response to `GET /v1/tasks`: the tasks and model calls that match a [`TaskFilter`].
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct TaskPage {
    /// Newest first. Pass the last id as `before` to get the next page.
    pub tasks: Vec<TaskStatus>,
    /// Number of matching tasks after this page.
    pub older: usize,
    /// Number of matching tasks that are queued, on all pages.
    pub queued: usize,
    /// Number of matching tasks that are running, on all pages.
    pub running: usize,
}

/// Request body of `POST /v1/tasks/cancel`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CancelRequest {
    /// Task ids, or unique prefixes. If one is unknown, no task is cancelled.
    Ids(Vec<String>),
    Filter(#[serde(deserialize_with = "filter_object")] TaskFilter),
}

/// Serde would also accept an array, so a client's empty list of ids would select every task.
fn filter_object<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<TaskFilter, D::Error> {
    let object = serde_json::Map::deserialize(deserializer)?;
    TaskFilter::deserialize(object).map_err(serde::de::Error::custom)
}

/// Response to `POST /v1/tasks/cancel`. Running parts stop, and results are paid, in the
/// background.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CancelAnswer {
    /// The selected tasks that were queued or running.
    pub cancelled: Vec<Hash>,
}

/// One row of `GET /v1/tasks/{id}/parts`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PartRow {
    /// The part's index, from 0.
    pub part: u32,
    pub name: String,
    /// The part's row in a sweep, with one value for each of the task's `columns`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<String>,
    /// The part's own arguments, which follow those of its revision.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// The revision of the task's code with which the part has ended, or else the latest.
    #[serde(default = "first_revision")]
    pub revision: u32,
    pub status: PartStatus,
    /// Why the part has failed, was stopped or must run again, as text that continues a sentence
    /// about the part.
    pub cause: Option<String>,
    /// `None` unless the program is known to have started. A result from the cache has none.
    pub time: Option<PartTime>,
    /// With the exit `stopped`, the part is unfinished, and its output is incomplete.
    pub result: Option<PartResult>,
    /// Why the part has ended without a result.
    pub failure: Option<Failure>,
    /// The node that has run the part or runs it now, or else the one on which it was placed last.
    pub host: Option<NodeId>,
    /// For a task with `together`: the start that the host has reported.
    pub start: Option<PartStart>,
    /// The output archive, if the request has asked for it with `inline` and it is small. It still
    /// needs an acknowledgement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<Content>,
}

const fn first_revision() -> u32 {
    1
}

impl PartRow {
    /// Returns whether the part has failed on one host, and waits for an attempt on another.
    pub const fn awaits_retry(&self) -> bool {
        self.status.is_waiting() && self.cause.is_some()
    }

    /// Returns a part without a name that has not been placed.
    pub const fn queued(part: u32) -> Self {
        let name = String::new();
        let status = PartStatus::Queued;
        Self {
            part,
            name,
            values: Vec::new(),
            args: Vec::new(),
            revision: first_revision(),
            status,
            cause: None,
            time: None,
            result: None,
            failure: None,
            host: None,
            start: None,
            archive: None,
        }
    }

    /// Returns whether the part has ended with a non-zero exit code or without a result. A stopped
    /// part has not failed.
    pub fn has_failed(&self) -> bool {
        self.status == PartStatus::Failed
    }

    /// Returns whether the part was stopped, so that its result has only what the program had
    /// written by then.
    pub fn is_stopped(&self) -> bool {
        self.status == PartStatus::Stopped
    }

    /// Returns the result, unless the part was stopped.
    pub fn finished_result(&self) -> Option<&PartResult> {
        self.result.as_ref().filter(|_| !self.is_stopped())
    }

    /// Returns the run that produced the result. A result from the cache has none.
    pub fn run(&self) -> Option<PartRun> {
        self.result.as_ref()?.run
    }
}

/// One row of `GET /v1/tasks/{id}/usage`: what a running part has used so far, as its host reports
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartUsage {
    pub part: u32,
    /// The run time at the moment of the measurement, in microseconds.
    pub wall_us: u64,
    pub cpu_us: u64,
    pub peak_memory_bytes: u64,
}

/// Response to `GET /v1/tasks/{id}/parts/{part}/tails`: the last 16 KiB of each stream. Only a
/// native job has output before it ends.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PartTails {
    pub stdout: StreamTail,
    pub stderr: StreamTail,
}

/// Response to `GET /v1/tasks/{id}/parts/{part}/log`: a piece of a part's stdout or stderr.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct LogChunk {
    /// The attempt that is running. If it changes, the part has started again, and so do the
    /// offsets.
    pub source: Option<LogSource>,
    /// True if the part has ended, and the data comes from its result.
    pub has_ended: bool,
    /// Up to 64 KiB from the requested offset. Empty if there is nothing new.
    pub data: Content,
}

/// One Borsh value in the response to `GET /v1/tasks/{id}/parts/{part}/live`.
///
/// The response follows one attempt. Its end says nothing about the output: only the part's result
/// is complete.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum LiveFrame {
    /// The attempt. This frame comes first.
    Source(LogSource),
    /// The next bytes of a stream.
    Output(LogStream, Vec<u8>),
}

/// Where the files of a part without a result come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FileSource {
    /// The working directory of the running program.
    Host,
    /// The latest checkpoint that this node has.
    Checkpoint,
    /// The checkpoint before the latest.
    PreviousCheckpoint,
    /// The last checkpoint whose save the program has confirmed.
    ConfirmedCheckpoint,
}

/// Response to `GET /v1/tasks/{id}/parts/{part}/files`: the files that a native job has created or
/// changed so far.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PartFiles {
    pub source: FileSource,
    #[serde(flatten)]
    pub list: FileList,
}

/// Response to `GET /v1/tasks/{id}/parts/{part}/file`: a piece of one such file.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PartFileChunk {
    /// Up to 512 KiB from the requested offset.
    pub data: Content,
    /// The size of the whole file.
    pub file_bytes: u64,
    /// Differs from that of an earlier piece if the file has changed since.
    pub version: String,
}

/// Response to `GET /v1/tasks/{id}/stopped-logs`: what the attempts without a result wrote last.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct StoppedLogs {
    /// Ordered by part, and then by attempt. An attempt is missing if its host has no log of it.
    pub logs: Vec<StoppedLog>,
    /// One reason for each host that did not return its logs.
    pub unavailable: Vec<String>,
    /// Number of attempts beyond the latest 256. Select a part to get its logs.
    pub omitted: usize,
}

/// The last 16 KiB of each stream of a native attempt that was cancelled, stopped or moved.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StoppedLog {
    pub part: u32,
    pub source: LogSource,
    pub stdout: StreamTail,
    pub stderr: StreamTail,
}

/// The end of a stream.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct StreamTail {
    /// Number of earlier bytes, which were discarded.
    pub offset: u64,
    pub data: Content,
}

/// Identifies one attempt to run a part.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    JsonSchema,
    BorshSerialize,
    BorshDeserialize,
)]
pub struct LogSource {
    pub host: NodeId,
    /// Number of earlier runs that were given up.
    pub attempt: u32,
}

/// Request body of `POST /v1/tasks/{id}/acknowledge`, which lets the node evict outputs that were
/// read with `keep`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AcknowledgeRequest {
    /// The parts whose output the client has stored. Parts without a result are ignored.
    pub parts: Vec<u32>,
}

/// Request body of `POST /v1/tasks/{id}/retry`, which runs the unfinished parts of a failed or
/// cancelled task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RetryRequest {
    /// A new spending limit for the whole task.
    pub max_cost_uftns: Option<Uftns>,
    /// A new mandate, if the first one has expired or is too small.
    pub mandate: Option<Mandate>,
    /// Also run the parts again whose exit code is not zero.
    pub failed: bool,
    /// The checkpoint from which the parts continue. It is required if the last one of a part is
    /// unconfirmed.
    pub from_checkpoint: Option<mesh30k_types::checkpoint::CheckpointChoice>,
    /// For a native task: the limits of the parts that run again. Later retries keep them.
    pub limits: NewLimits,
    /// More nodes that must not run parts. Later retries exclude them too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excluded_hosts: Vec<NodeId>,
    /// For a native task: new code for the parts that run again, which becomes the task's next
    /// revision. Only the submitter may send it. `secrets` then replaces the task's set of secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<Box<NewCode>>,
    /// The task's secrets. The node deleted their values when the task ended.
    pub secrets: Secrets,
}

/// One row of the response to `POST /v1/tasks/{id}/prove`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProofRow {
    pub host: NodeId,
    /// The index of the part with the false receipt.
    pub part: u32,
    /// The transaction that proved the receipt false, or `None` if the proof failed.
    pub transaction: Option<TxId>,
    /// The ledger's outcome, or the reason why the proof failed.
    pub outcome: String,
}

/// Response to `GET /v1/quotes`: what up to 32 hosts currently ask for sandboxed jobs.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuotesAnswer {
    /// The voted reference price of 10^9 fuel.
    pub reference_rate_uftns: Uftns,
    /// The quotes, cheapest first.
    pub quotes: Vec<QuoteRow>,
    /// Why the other hosts that were asked gave no quote.
    pub unavailable: Vec<String>,
}

/// One host's quote and load, and what the ledger knows about the host.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuoteRow {
    pub host: NodeId,
    /// The price of 10^9 fuel. It rises with the load.
    pub rate_uftns: Uftns,
    /// Number of jobs that the host runs at the same time.
    pub slots: u32,
    /// Number of jobs that are running or waiting.
    pub queued: u32,
    /// The stake that the host loses for a false receipt.
    pub bond_uftns: Uftns,
    pub location: Location,
    /// The intensity of the host's grid, before its renewable share.
    pub intensity: Intensity,
    /// The host's attested renewable share, in ppm.
    pub renewable_ppm: u32,
}
