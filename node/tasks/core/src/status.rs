//! The state of a task, as clients see it.

use std::collections::BTreeMap;
use std::fmt;

use mesh30k_agents_core::Usage;
use mesh30k_ledger::features::carbon::{Footprint, IntensitySource, carbon_ug};
use mesh30k_ledger::features::escrow::EnergyMethod;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, NodeId, TimeMs, TxId, Uftns};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::{Outputs, ResourceRequest};
use mesh30k_types::output::Exit;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schedule::choice::Choice;
use crate::spec::group::GroupStatus;

/// The summary of a task or a model call. A model call and a damaged task have no parts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskStatus {
    pub id: Hash,
    /// A description of the task's program, or the name of the model.
    pub label: String,
    /// The name that the user gave the task. Several tasks may have the same name.
    pub name: Option<String>,
    /// The tasks that must succeed before this one starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Hash>,
    /// The names of the values in the parts of a sweep.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<String>,
    /// The positions of the columns after which the program names its files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub key_columns: Vec<usize>,
    /// The name of the token that submitted the task, or `None` for the node's owner.
    pub token: Option<AgentName>,
    /// What each part of a native task asks for.
    pub resources: Option<ResourceRequest>,
    /// Set only for a model call.
    pub model_call: Option<ModelCallStatus>,
    pub state: TaskState,
    pub created: TimeMs,
    pub ended: Option<TimeMs>,
    pub parts: u32,
    /// Number of parts that have a result.
    pub parts_done: u32,
    /// Number of parts that have a non-zero exit code, or have ended without a result.
    pub parts_failed: u32,
    pub progress: TaskProgress,
    /// Set only for a task with `all` or `together`.
    pub group: Option<GroupStatus>,
    /// The first non-zero exit code among the parts, or 0 if there is none or a group has met its
    /// minimum. Set only for a task whose state is `done`.
    pub exit_code: Option<u8>,
    /// Why the task failed and what to do, or why the task or its payment is waiting, as text for
    /// people.
    pub reason: Option<String>,
    /// Why the task failed. Set only if the state is `failed` or `damaged`, or if a dependency has
    /// cancelled the task.
    pub failure: Option<Failure>,
    /// What the user should know about the results, as text for people.
    pub warnings: Vec<String>,
    /// The account that pays.
    pub payer: AccountId,
    pub bill: Bill,
    /// The hosts that signed a false receipt for this task.
    pub liars: Vec<NodeId>,
    /// The task's hosts that were caught lying, in this task or in another. Their unverified
    /// results have run again, or `warnings` names them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub distrusted_hosts: Vec<NodeId>,
    /// The directory in which the client stores the output files.
    pub output_dir: Option<String>,
    /// The client's working directory, below which it stores all other files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work_dir: Option<String>,
    /// The last names of `work_dir`, if the job has started in a subdirectory of its project. The
    /// paths of its files start at the top of the project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_dir: Option<String>,
    #[serde(default)]
    pub outputs: Outputs,
    /// The names of the task's secrets. A retry must supply their values again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secret_names: Vec<String>,
    /// True if every part has succeeded, but the client has yet to store some of their files in
    /// `output_dir` or `work_dir`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unsaved_files: bool,
    /// True if the caller is a dashboard login, and may not retry this task.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_cli_to_retry: bool,
    /// True once the task has ended and all its unspent money is back with the payer.
    pub is_settled: bool,
    /// Increases with every change, except those of `progress` alone. Pass it as `after` to wait
    /// for the next change.
    pub version: u64,
}

/// The server and the tokens of a model call.
///
/// The call's bill has the price of these tokens. It has no carbon charge and no fees, because many
/// calls share a payment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ModelCallStatus {
    /// The node that answered, or that was tried last. `None` if no server was chosen.
    pub host: Option<NodeId>,
    /// The agent on that node.
    pub agent: Option<AgentId>,
    /// The billed tokens so far.
    pub usage: Usage,
}

/// The state of a task. A failed or cancelled task keeps its results, and runs again if it is
/// retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TaskState {
    /// No part has started yet. The status has the reason.
    Queued,
    Running,
    /// Every part has a result, or a group has met its minimum. The program's exit code may still
    /// be non-zero.
    Done,
    /// The mesh could not run a part.
    Failed,
    Cancelled,
    /// The task's journal cannot be read, so its outcome and its cost are unknown.
    Damaged,
}

/// How far a task has got.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaskProgress {
    /// The number of parts with each status. They add up to the task's parts, and none is zero.
    pub parts: BTreeMap<PartStatus, u32>,
    /// How many of the parts without a result have failed on one host, and need an attempt on
    /// another.
    #[serde(default)]
    pub failed_once: u32,
    /// The estimated time until the task ends, in milliseconds, if it keeps its pace. `None` until
    /// a part has succeeded, while the task is held up, and while its last parts take longer than
    /// all before.
    pub remaining_ms: Option<u64>,
}

/// The status of a part, as the task's node has last observed it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum PartStatus {
    /// The program has exited with code 0.
    Done,
    /// The program has exited with another code, or the mesh could not run it.
    Failed,
    /// The program was stopped, so its output is incomplete.
    Stopped,
    /// The program has ended, and the node fetches, verifies or pays for its result.
    Finishing,
    Running,
    /// A freeze holds up the task.
    Paused,
    /// The part's host does not answer, so the program may or may not be running.
    Unreachable,
    /// The part waits for a host, or on its host.
    Queued,
    /// The task has ended without a result for this part.
    Unfinished,
}

/// When a part's program ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartTime {
    /// By the clock of the task's node, usually within a second. If that node was offline for the
    /// whole run, this is the latest possible start.
    pub started: TimeMs,
    /// The run time so far, in milliseconds. Until the part ends, it includes earlier suspensions.
    pub ran_ms: u64,
}

/// What a task has cost and emitted so far. The emissions include extra runs, but not cached parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Bill {
    /// The hosts' prices plus carbon charges, premiums and royalties. It includes `owed_uftns`.
    pub cost_uftns: Uftns,
    /// The part of the cost that is not paid yet. Its charges are estimates, which are rounded for
    /// each part.
    pub owed_uftns: Uftns,
    /// The part of the cost that went to the program's sellers.
    pub royalty_uftns: Uftns,
    /// The premium that the cost does not include, because the payer's country is on the access
    /// list.
    pub waived_premium_uftns: Uftns,
    /// Transaction fees. The node's account pays them.
    pub fees_uftns: Uftns,
    /// The amount that the payments in progress have locked in escrows.
    pub locked_uftns: Uftns,
    pub fuel: u64,
    /// Energy in millijoules, estimated from fuel or tokens by the ledger's formula, or reported
    /// for native jobs. It is uncertain by a factor of about 3 for fuel, 10 for tokens, and 1.5 to
    /// 10 for native jobs.
    pub energy_mj: u64,
    /// The part of `energy_mj` that the hosts' attested renewable shares cover.
    pub renewable_mj: u64,
    /// The emissions of `energy_mj` in micrograms of CO2e, at least as uncertain.
    pub carbon_ug: u64,
    /// Number of runs beyond one for each part: verification runs, retries and hedged attempts.
    pub extra_runs: u32,
    /// The part of `energy_mj` that the extra runs used.
    pub extra_energy_mj: u64,
    /// The part of `carbon_ug` that the extra runs emitted.
    pub extra_carbon_ug: u64,
    /// Estimated emissions of one run of each part in the payer's country, or else at the mean of
    /// all countries.
    pub baseline_ug: u64,
    /// The least accurate source of a grid intensity among the parts. `None` until a part has run.
    pub intensity_source: Option<IntensitySource>,
    /// The carbon credits that the payer earned, in micrograms of CO2e. They arrive with each
    /// payment.
    pub credits_ug: u64,
    /// The energy of the runs that gave results, in millijoules, as their hosts reported it. It
    /// moves no money. It is uncertain by a factor of 1.5 to 10, depending on `energy_method`.
    pub reported_energy_mj: u64,
    /// The emissions of that energy, in micrograms of CO2e.
    pub reported_carbon_ug: u64,
    /// The least accurate method among those reports. Only `counters` is a measurement. `None`
    /// until a part has run.
    pub energy_method: Option<EnergyMethod>,
    /// Number of parts that ran on other nodes for a price.
    pub paid_parts: u32,
    /// Number of remote parts that this node ran again, to check a result or to replace one that was
    /// paid but not delivered.
    pub verified_parts: u32,
    /// Number of results that another node computed and this node has not checked. It includes
    /// those from the cache.
    pub unverified_parts: u32,
    /// Number of parts that ran on this node, free of charge.
    pub local_parts: u32,
    /// Number of parts whose result came from the cache.
    pub cached_parts: u32,
}

/// The result of one part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartResult {
    /// The output archive in the node's blob store.
    pub output: BlobRef,
    pub exit: Exit,
    /// The run that produced the output, or `None` if it came from the cache.
    pub run: Option<PartRun>,
}

/// The measurements and the payment of one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartRun {
    pub host: NodeId,
    /// The agent that signed the receipt. `None` for a sandboxed job on the requester's own node.
    pub agent: Option<AgentId>,
    pub fuel: u64,
    pub wall_us: u64,
    /// The CPU time of a native job, in microseconds.
    pub cpu_us: u64,
    /// The most memory that the run used, or 0 if the host did not measure it.
    pub peak_memory_bytes: u64,
    /// Energy in millijoules, as the host reported it. It moves no money. It is uncertain by a
    /// factor of 1.5 to 10, depending on `energy_method`.
    pub reported_energy_mj: u64,
    pub energy_method: EnergyMethod,
    /// The estimated emissions. `None` if an attached program failed.
    pub footprint: Option<Footprint>,
    /// The billed token counts. Set only for language models.
    pub usage: Option<Usage>,
    /// The host's price plus the expected carbon charge, premium and royalty.
    pub cost_uftns: Uftns,
    /// The transaction that paid for the part, and perhaps for others. `None` if the part was free,
    /// or is not paid yet.
    pub payment: Option<TxId>,
    /// True if the requester's node ran the part again and got the same output and fuel.
    pub is_verified: bool,
}

/// One line of a task's timeline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimelineEntry {
    pub at: TimeMs,
    /// The part's index, or `None` for an event of the whole task.
    pub part: Option<u32>,
    pub stage: Stage,
    /// Where, why or how much, as text for people.
    pub detail: String,
    /// Why a call went to this copy of its agent. Set only in the stage `placed`, if there were
    /// several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub choice: Option<Box<Choice>>,
}

/// The kinds of timeline entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    Queued,
    /// The task has stopped waiting for cleaner power.
    Started,
    /// A freeze holds up the task.
    Paused,
    /// The freeze no longer does.
    Resumed,
    Placed,
    /// The parts that start together have got their start time.
    Scheduled,
    Fetched,
    Ran,
    Verified,
    /// A host's receipt was false.
    Refuted,
    /// An attempt failed, and the part is placed again.
    Retried,
    Paid,
    Cached,
    Done,
    Failed,
    Cancelled,
}

impl TaskState {
    /// Returns whether the task is neither queued nor running.
    pub const fn has_ended(self) -> bool {
        !matches!(self, Self::Queued | Self::Running)
    }

    /// See [`TaskStatus::outcome`].
    pub(crate) fn outcome(self, group: Option<GroupStatus>, parts_failed: u32) -> Self {
        let has_failed = group.map_or(parts_failed > 0, |group| !group.is_met());
        if self == Self::Done && has_failed {
            Self::Failed
        } else {
            self
        }
    }
}

impl PartStatus {
    /// Returns whether the part has neither ended nor a run in progress.
    pub const fn is_waiting(self) -> bool {
        matches!(self, Self::Queued | Self::Unfinished)
    }

    /// Returns whether a part with this status can change only through a retry.
    pub const fn has_ended(self) -> bool {
        matches!(
            self,
            Self::Done | Self::Failed | Self::Stopped | Self::Unfinished
        )
    }
}

impl TaskProgress {
    /// Returns the number of parts with a status.
    pub fn count(&self, status: PartStatus) -> u32 {
        self.parts.get(&status).copied().unwrap_or(0)
    }

    /// Returns the number of parts that are done or have failed.
    pub fn finished(&self) -> u32 {
        self.count(PartStatus::Done)
            .saturating_add(self.count(PartStatus::Failed))
    }
}

impl TaskStatus {
    /// Returns the state to show to a user. Unlike `state`, it is `Failed` if a required part has a
    /// non-zero exit code.
    pub fn outcome(&self) -> TaskState {
        self.state.outcome(self.group, self.parts_failed)
    }

    /// Returns a status without parts, a bill or an outcome.
    pub fn without_parts(id: Hash, state: TaskState, created: TimeMs, payer: AccountId) -> Self {
        Self {
            id,
            label: String::new(),
            name: None,
            after: Vec::new(),
            columns: Vec::new(),
            key_columns: Vec::new(),
            token: None,
            resources: None,
            model_call: None,
            state,
            created,
            ended: None,
            parts: 0,
            parts_done: 0,
            parts_failed: 0,
            progress: TaskProgress::default(),
            group: None,
            warnings: Vec::new(),
            exit_code: None,
            reason: None,
            failure: None,
            payer,
            bill: Bill::default(),
            liars: Vec::new(),
            distrusted_hosts: Vec::new(),
            output_dir: None,
            work_dir: None,
            start_dir: None,
            outputs: Outputs::OutDir,
            secret_names: Vec::new(),
            has_unsaved_files: false,
            needs_cli_to_retry: false,
            is_settled: false,
            version: 0,
        }
    }
}

impl Bill {
    /// Adds the work and the footprint of a run that gave a result. `is_extra` means that its part
    /// had one before.
    pub(crate) fn add_run(&mut self, run: &PartRun, is_extra: bool) {
        let Some(footprint) = run.footprint else {
            return;
        };

        self.fuel = self.fuel.saturating_add(run.fuel);
        self.reported_energy_mj = self
            .reported_energy_mj
            .saturating_add(run.reported_energy_mj);
        self.energy_method = self.energy_method.max(Some(run.energy_method));

        let reported_ug = carbon_ug(
            run.reported_energy_mj,
            footprint.intensity.mg_per_kwh,
            footprint.renewable_ppm,
        );
        self.reported_carbon_ug = self.reported_carbon_ug.saturating_add(reported_ug);

        if is_extra {
            self.add_extra_run(Some(footprint));
        } else {
            self.add_footprint(footprint);
        }
    }

    /// Adds a run that would not have been needed on the user's own machine, such as a
    /// verification. It adds to the emissions, but not to the baseline.
    pub(crate) fn add_extra_run(&mut self, footprint: Option<Footprint>) {
        self.extra_runs = self.extra_runs.saturating_add(1);
        let Some(footprint) = footprint else { return };
        self.extra_energy_mj = self.extra_energy_mj.saturating_add(footprint.energy_mj);
        self.extra_carbon_ug = self.extra_carbon_ug.saturating_add(footprint.carbon_ug);
        self.add_footprint(Footprint {
            baseline_ug: 0,
            ..footprint
        });
    }

    /// Adds the energy and the emissions of one piece of work.
    pub fn add_footprint(&mut self, footprint: Footprint) {
        let renewable_mj = footprint
            .energy_mj
            .saturating_mul(footprint.renewable_ppm.into())
            / 1_000_000;
        for (total, amount) in [
            (&mut self.energy_mj, footprint.energy_mj),
            (&mut self.renewable_mj, renewable_mj),
            (&mut self.carbon_ug, footprint.carbon_ug),
            (&mut self.baseline_ug, footprint.baseline_ug),
        ] {
            *total = total.saturating_add(amount);
        }
        self.intensity_source = self.intensity_source.max(Some(footprint.intensity.source));
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&format!("{self:?}").to_lowercase())
    }
}

impl fmt::Display for PartStatus {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&format!("{self:?}").to_lowercase())
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&format!("{self:?}").to_lowercase())
    }
}
