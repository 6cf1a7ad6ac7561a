//! `/v1/plans` and `/v1/runs`: checking, simulating, approving and running plans.
//!
//! `mesh30k_api::routes` lists the routes. An id may be abbreviated to a unique prefix.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use mesh30k_ledger::types::{AccountId, Hash, NodeId, Purpose, TimeMs, Uftns};
use mesh30k_types::failure::Failure;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::action::Hazard;
use crate::parameter::PlanParameter;

/// A plan and its inputs.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "PlanSubmission")]
pub struct PlanRequest {
    /// The plan, as text or as JSON.
    pub source: String,
    /// The name of a plan that does not name itself, such as its file's name.
    pub name: String,
    /// The absolute path of the folder that the plan reads and writes. Only the owner may set it.
    /// Without it, the node creates a folder for the plan.
    pub folder: Option<PathBuf>,
    /// Text files for the folder that the node creates, by relative path.
    pub files: BTreeMap<String, String>,
    /// A cron expression with five fields, in UTC.
    pub schedule: Option<String>,
    /// Skips the simulation if the plan already has a valid approval.
    pub is_approval_enough: bool,
    /// Simulates the plan without storing it, so that it cannot be approved.
    pub is_dry_run: bool,
}

/// Response of `POST /v1/plans/check`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PlanCheck")]
pub struct CheckAnswer {
    /// Empty if the plan is valid.
    pub errors: Vec<Diagnostic>,
    /// The steps of a valid plan, including the implied ones.
    pub steps: Vec<StepRow>,
}

/// A mistake in a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PlanDiagnostic")]
pub struct Diagnostic {
    /// What is wrong, and what was expected.
    pub message: String,
    /// What to do about it.
    pub help: Option<String>,
    /// The line and the column in characters, both from 1.
    pub line: u32,
    pub column: u32,
    /// The range of bytes in the source.
    pub start: usize,
    pub end: usize,
}

/// One node of a plan's graph.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StepRow {
    /// The step's name, after those of the enclosing blocks.
    pub path: String,
    /// The path of the enclosing block.
    pub parent: Option<String>,
    pub line: u32,
    /// `None` for a block or a value.
    pub action: Option<String>,
    pub hazard: Hazard,
    /// The step as text, with implied arguments filled in.
    pub text: String,
    /// True if the checker inserted the step.
    pub is_implied: bool,
    /// The paths of the steps in the same block that it waits for.
    pub needs: Vec<String>,
}

/// A stored plan.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlanRow {
    /// Covers the source, the folder, the inputs, the versions of the actions and the schedule.
    pub hash: Hash,
    pub name: String,
    pub folder: PathBuf,
    pub created: TimeMs,
    /// The name of the spending token that proposed the plan, or `None` if the owner did.
    pub proposed_by: Option<String>,
    /// True if a token proposed the plan and the owner has never approved it. Revoking such a plan
    /// deletes it.
    pub is_proposal: bool,
    /// True from a revocation until the next approval. Only the owner can approve or run such a
    /// plan.
    #[serde(default)]
    pub is_revoked: bool,
    pub hazard: Hazard,
    /// The budget that the plan asks for, per run.
    pub budget_uftns: Uftns,
    pub approval: Option<Approval>,
    /// True if the plan may run now, because of an approval that has not expired or because of the
    /// owner's policy.
    pub may_run: bool,
    pub schedule: Option<String>,
    /// When the schedule starts the next run. `None` unless the schedule is active.
    pub next_run: Option<TimeMs>,
    /// Why the schedule could not start its last run.
    pub problem: Option<String>,
}

/// A stored plan with its graph and its latest simulation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlanDetail {
    pub plan: PlanRow,
    pub source: String,
    /// Sets the priority of the plan's tasks and model calls.
    pub purpose: Option<Purpose>,
    pub parameters: Vec<PlanParameter>,
    pub steps: Vec<StepRow>,
    pub inputs: Vec<InputRow>,
    pub simulation: Option<Simulation>,
    /// True if a dashboard login may not approve the plan.
    #[serde(default)]
    pub needs_cli_to_approve: bool,
}

/// A file or directory that a plan reads.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct InputRow {
    pub path: String,
    /// `None` if the file does not exist.
    pub hash: Option<Hash>,
    pub bytes: u64,
    /// True if a schedule's approval covers any content at this path.
    pub is_bound_by_path: bool,
}

/// The owner's permission to run one plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PlanApproval")]
pub struct Approval {
    pub plan: Hash,
    /// The most that each run may spend.
    pub budget_uftns: Uftns,
    /// The time of signing. The approval is void while this is more than a minute ahead.
    pub signed_at: TimeMs,
    /// No run starts after this time.
    pub expires: TimeMs,
    /// The node's account, whose key has signed the other fields.
    pub signer: AccountId,
    /// The Ed25519 signature, in hexadecimal.
    pub signature: String,
}

/// Request body of `POST /v1/plans/{id}/approve`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ApproveRequest {
    /// The default is the plan's own budget.
    pub budget_uftns: Option<Uftns>,
    /// The default is one day, or 90 days for a schedule.
    pub valid_ms: Option<u64>,
}

/// Request body of `POST /v1/plans/{id}/run`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "PlanStart")]
pub struct StartRequest {
    /// The values of the plan's parameters, by name. Each is written as a text, such as `"3"` or
    /// `"true"`. A schedule uses them for all its runs. Only the owner may set them.
    pub arguments: BTreeMap<String, String>,
    /// Starts a trial, which holds its writes back and calls no agent, tool or event. It leaves a
    /// schedule as it is.
    pub is_trial: bool,
}

/// Response of `POST /v1/plans/{id}/run`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StartAnswer {
    pub plan: PlanRow,
    /// `None` if the plan has a schedule, which is now active.
    pub run: Option<RunRow>,
}

/// What a run of a plan would do. Making it calls no agent, model or tool, and pays nothing.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Simulation {
    pub total: Estimate,
    /// One entry for each step that calls an action.
    pub steps: Vec<SimulatedStep>,
    /// Every step that can change something outside the run, even if its condition was false in the
    /// simulation.
    pub effects: Vec<Effect>,
    pub writes: Vec<FileWrite>,
    pub disclosures: Vec<Disclosure>,
    /// The steps that have failed on their real input, and so would fail in a run.
    pub failures: Vec<String>,
    /// Steps that may fail, risky writes, and reasons why the estimate is incomplete or exceeds the
    /// budget.
    pub warnings: Vec<String>,
}

/// The predicted use of resources. The time does not include waiting for people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PlanEstimate")]
pub struct Estimate {
    pub time_ms: u64,
    pub cost_uftns: Uftns,
    /// Emissions in micrograms of CO2e, estimated from fuel and tokens; uncertain by a factor of
    /// about 3 for fuel and 10 for tokens.
    pub carbon_ug: u64,
}

/// The simulation of one step.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SimulatedStep {
    pub step: String,
    /// The predicted number of calls, or `None` if only the run will know it. The estimate is then
    /// for one item.
    pub calls: Option<u32>,
    /// Number of calls that the simulation ran.
    pub sampled: u32,
    pub estimate: Estimate,
    /// The start of a sampled result.
    pub sample: Option<String>,
}

/// Something that a step changes outside the run.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PlanEffect")]
pub struct Effect {
    pub step: String,
    pub hazard: Hazard,
    /// The action with its arguments, as far as they are known.
    pub description: String,
    /// True if the step or an enclosing block has `when`.
    pub is_conditional: bool,
}

/// A file that a run would write, or has written.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FileWrite {
    pub step: String,
    /// A part that only the run will know is `*`. Such a write may replace existing files, whatever
    /// `exists` says.
    pub path: String,
    pub exists: bool,
    pub is_append: bool,
    /// The blob with the whole new content. `None` in a simulation.
    pub blob: Option<Hash>,
    /// A unified diff, which is empty if nothing changes. `None` if the content is unknown or is
    /// not text. A long diff is cut, and ends with the line `\ N more lines are not shown`.
    pub diff: Option<String>,
}

impl FileWrite {
    /// Returns whether the node has omitted the end of the diff.
    pub fn is_diff_cut(&self) -> bool {
        let last = self.diff.as_deref().and_then(|diff| diff.lines().last());
        last.is_some_and(|line| line.starts_with('\\') && line.ends_with("not shown"))
    }
}

/// Data that would leave this machine.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Disclosure {
    pub step: String,
    /// Who can see it, such as "any host" or "agent shout".
    pub to: String,
    /// The files, answers and tool results that decide what is sent, and whether it is sent.
    pub sources: Vec<String>,
    /// `None` if only the run will know the size.
    pub bytes: Option<u64>,
}

/// The summary of a run.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RunRow {
    pub id: Hash,
    pub plan: Hash,
    pub name: String,
    pub state: RunState,
    #[serde(default)]
    pub is_trial: bool,
    #[serde(default)]
    pub files: FileState,
    /// Why the run has failed, is paused or is waiting, or before which steps a trial stopped.
    pub reason: Option<String>,
    /// What has made the run fail or pause, with secrets redacted. `None` if a person has paused
    /// it.
    pub failure: Option<Failure>,
    pub started: TimeMs,
    pub ended: Option<TimeMs>,
    pub budget_uftns: Uftns,
    pub cost_uftns: Uftns,
    /// Emissions in micrograms of CO2e, estimated from fuel, tokens and hosts' reports of native
    /// jobs; uncertain by a factor of 1.5 to 10.
    pub carbon_ug: u64,
    /// Number of finished calls, and how many of them reused an earlier result.
    pub calls_done: u32,
    pub calls_reused: u32,
    /// Number of questions that wait for an answer.
    pub open_questions: u32,
    /// Increases with every change. Pass it as `after` to wait for the next change.
    pub version: u64,
}

/// The state of a run. Only `done` and `cancelled` are final.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RunState {
    Running,
    /// Nothing can continue until a person answers a question.
    Waiting,
    /// The owner, a freeze or the budget has stopped new calls.
    Paused,
    Done,
    /// A step has failed and nothing else can continue. Resuming the run tries that step again.
    Failed,
    Cancelled,
}

/// Whether a run's writes are in the plan's folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "RunFileState")]
pub enum FileState {
    /// The run is a trial that was never applied.
    Held,
    /// An apply is in progress, or was interrupted.
    PartlyApplied,
    #[default]
    Written,
    /// An undo is in progress, was interrupted, or has refused a file.
    PartlyUndone,
    Undone,
}

/// Response of `POST /v1/runs/{id}/apply` and `POST /v1/runs/{id}/undo`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct FolderUpdate {
    pub run: RunRow,
    pub folder: PathBuf,
    /// The files that this request has written or restored, relative to `folder`.
    pub written: Vec<String>,
    /// The files that the run had created, and that this undo has removed.
    pub removed: Vec<String>,
    /// One message for each file that this undo has left as it is, such as an edited one.
    pub refused: Vec<String>,
    /// The run's calls of agents, tools and events, which no undo can take back.
    pub effects: Vec<String>,
}

/// A run with the progress of its steps.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RunDetail {
    pub run: RunRow,
    /// The steps that have started, by path. `GET /v1/plans/{id}` has the graph.
    pub steps: BTreeMap<String, StepProgress>,
    /// The first 100 open questions.
    pub questions: Vec<Question>,
    /// The first 100 files that the run has written, relative to the plan's folder.
    pub written: Vec<String>,
    /// The models that have answered, by step. It has at most 1,000 entries; the audit log names
    /// every call.
    #[serde(default)]
    pub models: Vec<StepModel>,
}

/// A model that has answered a call, and the node that ran it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PlanModelSource")]
pub struct ModelSource {
    /// The model itself, even if the step has asked for `auto`.
    pub model: String,
    pub host: NodeId,
}

/// How often one model on one node has answered a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StepModel {
    pub step: String,
    pub source: ModelSource,
    pub calls: u32,
}

/// How often a step has been reached and how each time ended. Each item of `each` counts once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StepProgress {
    pub total: u32,
    pub done: u32,
    pub skipped: u32,
    pub failed: u32,
}

/// A question for the node's owner.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RunQuestion")]
pub struct Question {
    pub id: String,
    pub step: String,
    pub text: String,
    /// What to look at before answering. It comes from a step, so it is untrusted. Long texts are
    /// shortened.
    pub show: Option<String>,
    /// The valid answers, such as `yes` and `no`. If this is empty, any text is valid.
    pub choices: Vec<String>,
}

/// Request body of `POST /v1/runs/{id}/answer`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RunAnswer")]
pub struct AnswerRequest {
    /// The id of the question.
    pub question: String,
    pub answer: String,
}

/// Request body of `POST /v1/runs/{id}/resume`.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ResumeRequest {
    /// A new budget for the whole run.
    pub budget_uftns: Option<Uftns>,
}

/// One entry of a run's audit log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditEntry {
    /// The position in the log, from 1.
    pub number: u64,
    pub at: TimeMs,
    /// What happened, with secrets redacted.
    pub text: String,
    /// The hash of the full journal event.
    pub event: Hash,
    /// See [`Self::chain`].
    pub hash: Hash,
}

impl AuditEntry {
    /// Returns the hash that this entry must have. `previous` is the hash of the entry before it,
    /// or the run's id.
    pub fn chain(&self, previous: &Hash) -> Hash {
        let number = self.number.to_le_bytes();
        let at = self.at.0.to_le_bytes();
        Hash::derive(
            "mesh30k audit entry v1",
            &[
                &previous.0,
                &number,
                &at,
                &self.event.0,
                self.text.as_bytes(),
            ],
        )
    }
}

impl fmt::Display for RunState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&format!("{self:?}").to_lowercase())
    }
}
