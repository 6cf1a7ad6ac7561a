//! The description of a task, as a client submits it.

pub mod group;
pub mod inheritance;
pub mod layout;
mod limits;
pub mod minimum;
mod new_code;
mod options;
pub mod origin;
pub mod secrets;
pub mod sweep;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::num::NonZeroU32;

use mesh30k_agents_core::names::HostList;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::escrow::Mandate;
use mesh30k_ledger::types::{AccountId, AgentId, Hash, NodeId, Purpose, Skill, SpanMs, Uftns};
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::checkpoint::{CheckpointPolicy, INTERACTIVE_INTERVAL_MS};
use mesh30k_types::connectivity::{Connectivity, Ranks};
use mesh30k_types::host_dir::HostDir;
use mesh30k_types::job::{ENGINE_VERSION, Job, JobError, Limits, Mount};
use mesh30k_types::native::{Environment, NativeJob, Outputs, Requirements, ResourceRequest};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::limits::NewLimits;
pub use self::new_code::{NewCode, NewInputs};
pub use self::options::{check_mandate, check_name};
use mesh30k_agents_core::INPUT_BYTES_MAX;

use self::group::GROUP_PARTS_MAX;
use self::minimum::Minimum;
use self::origin::Origin;
use self::secrets::{Secrets, TooManySecrets};

/// Maximum number of parts in a task.
pub const PARTS_MAX: usize = 100_000;
/// The spending limit of a task that sets none.
pub const MAX_COST_DEFAULT: Uftns = Uftns::ftns(10);
/// The most by which `within_ms` may exceed the timeout. A task then waits for up to 24 hours, the
/// forecast's range.
pub const WITHIN_MS_MAX: u64 = 48 * 3_600_000;
/// Maximum length of a task's name, in bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// Maximum length of a label, a part's name or the output directory, in bytes.
const TEXT_BYTES_MAX: usize = 4_096;

/// A task: one program, run once for each part. All blobs must already be in the node's blob store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TaskSpec {
    /// A random id chosen by the client. Submitting the same task again returns the first one.
    pub id: Hash,
    /// A short description for `mesh30k task list`, such as the module's file name.
    pub label: String,
    pub program: Program,
    pub parts: Vec<PartSpec>,
    #[serde(default)]
    pub options: TaskOptions,
}

/// What a task runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "a task has only one")]
pub enum Program {
    /// A WASI preview 1 command in the sandbox.
    Wasm(WasmProgram),
    /// An ordinary program, on hosts whose owners allow it. It is free and is never verified.
    Native(NativeProgram),
    /// An attached program, model or person. Its results cannot be verified and are not cached.
    Agent(AgentQuery),
}

/// A WASI command and the settings that all its parts share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WasmProgram {
    pub module: BlobRef,
    /// The start of every part's command line, beginning with the program's name.
    pub args: Vec<String>,
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    #[serde(default)]
    pub mounts: Vec<Mount>,
    #[serde(default)]
    pub limits: Limits,
}

/// A native command and the settings that all its parts share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NativeProgram {
    /// The start of every part's command line. It holds at least the command.
    pub args: Vec<String>,
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    #[serde(default)]
    pub mounts: Vec<Mount>,
    /// The absolute path at which the parts see their working directory. Every host learns it. One
    /// that cannot grant it uses another path, and says so on stderr.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
    /// The directory below the working directory in which the command starts. A mount must have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_dir: Option<String>,
    #[serde(default)]
    pub outputs: Outputs,
    /// Read-only data sets. Parts go only to hosts that offer all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<HostDir>,
    /// Writable directories that each host keeps for the person's later tasks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub caches: Vec<HostDir>,
    /// The packages or the image that the command needs. Without it, the command is one of the
    /// host's programs.
    #[serde(default)]
    pub environment: Option<Environment>,
    #[serde(default)]
    pub resources: ResourceRequest,
    #[serde(default)]
    pub needs_network: bool,
    /// Keeps the parts away from hosts that run jobs unconfined.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_confinement: bool,
    /// A task with ranks must have `together`, and one part for each rank.
    #[serde(default, skip_serializing_if = "Connectivity::is_none")]
    pub connectivity: Connectivity,
    /// Lets a part that was interrupted continue from the files that it has saved.
    #[serde(default)]
    pub checkpoint: Option<CheckpointPolicy>,
    /// Allows a slow part to run on two hosts at once, and a successful result to be cached.
    #[serde(default)]
    pub is_idempotent: bool,
}

/// Selects attached agents. On a public network, a name without an owner is pinned to an owner when
/// this node first uses it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AgentQuery {
    pub skill: Option<Skill>,
    pub name: Option<AgentName>,
    /// The account of the agent's node: the second half of `name@account`.
    pub owner: Option<AccountId>,
    /// The nodes that serve a query without an owner. By default, a name stands for this node's own
    /// agent, or else for the only owner's. Servers of the same model file share a name, and so do
    /// the members that an operator has listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<Pool>,
}

/// The members whose agents share a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Pool {
    /// All but the temporary members.
    Permanent,
    /// All members, as in `name@*`.
    Any,
    /// These nodes, as in `name@ben,cyd`.
    Listed(HostList),
}

/// The input of one part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PartSpec {
    /// A name for messages and for the part's directory, such as the input file's name. May be
    /// empty.
    #[serde(default)]
    pub name: String,
    pub stdin: BlobRef,
    /// Appended to the program's arguments. Must be empty for an agent.
    #[serde(default)]
    pub args: Vec<String>,
    /// Appended to the program's mounts. Must be empty for an agent.
    #[serde(default)]
    pub mounts: Vec<Mount>,
    /// The part's row in a sweep, with one value for each of the task's `columns`. The node only
    /// records it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<String>,
}

/// Where a task runs, how it is verified and who pays.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TaskOptions {
    /// A name by which the user can list and cancel the task. It need not be unique, and hosts do
    /// not see it.
    pub name: Option<String>,
    /// The nodes that may run parts. If empty, any node may. Parts that run on the requester's own
    /// node are free.
    pub hosts: Vec<NodeId>,
    /// The nodes that must not run parts, such as the requester's own. Nodes that join later remain
    /// allowed. The node also reads a single node as `excluded_host`.
    #[serde(alias = "excluded_host", deserialize_with = "options::one_or_many")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub excluded_hosts: Vec<NodeId>,
    /// Starts no further part once this many have failed. Running parts finish, and the task then
    /// fails. A retry starts a new count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_fails: Option<NonZeroU32>,
    /// The most runs that are on hosts at once, on all hosts together. Only the replacement of a
    /// run whose host is silent may exceed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_running: Option<NonZeroU32>,
    /// The names of the values in the parts of a sweep. The node only records them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<String>,
    /// The positions of the columns after which the program names its files. A file whose path has
    /// all those values of its row is not put into the row's directory.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_columns: Vec<usize>,
    /// Runs the task's only part once on every allowed node or matching agent. The node makes one
    /// part for each.
    pub all: bool,
    /// With `all`: compares the parts' stdout and files. The task succeeds if two thirds of all
    /// parts agree, and any difference is reported to the conflict log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub compare: bool,
    /// Starts the parts at one instant, once their hosts are ready.
    pub together: bool,
    /// With `all` or `together`: how many parts must be ready, and must succeed. The default is all
    /// of them.
    pub minimum: Option<Minimum>,
    /// The default is `never` in a private mesh and `sampled` elsewhere.
    pub verify: Option<Verify>,
    pub prefer: Prefer,
    /// The most that the task may spend, excluding transaction fees. The default is 10 FTNS.
    pub max_cost_uftns: Option<Uftns>,
    /// The task fails if it has not finished after this many milliseconds. The default is no
    /// timeout.
    pub timeout_ms: Option<u64>,
    /// Lets the task wait for cleaner power, as long as it can finish within this many
    /// milliseconds. It implies `prefer: green`, and the timeout then counts from the end of the
    /// wait.
    pub within_ms: Option<u64>,
    /// Earlier tasks of the same submitter. The task starts when all have succeeded, and is
    /// cancelled if one does not. Its parts get the files that they have written, and its timeout
    /// counts from the end of the wait.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<Hash>,
    /// With `after`: also starts if those tasks have failed, but not if one was cancelled. Only the
    /// parts that have succeeded pass on their files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allow_failed: bool,
    /// Starts the task before its stdin is known. The client must begin to send that to
    /// `POST /v1/tasks/{id}/stdin` within a minute. It needs a private mesh, and one native part with
    /// an empty `stdin` that is not idempotent, in a group or deferred.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub streams_stdin: bool,
    /// Runs every part, even if its result is cached.
    pub no_cache: bool,
    /// Never sends a part again if an agent may have started it. The task fails instead, and a
    /// restart of the node cancels it. Use this for calls that have effects.
    pub at_most_once: bool,
    /// Fails the task if a freeze holds it up, because its caller waits for the answer. By default,
    /// the task pauses until the thaw, and that time does not count towards its timeout.
    pub fail_if_frozen: bool,
    /// Environment variables whose values the node never shows, and deletes when the task ends. The
    /// task's hosts receive them, so a public network requires `hosts`. The results are not cached.
    #[serde(skip_serializing_if = "Secrets::is_empty")]
    pub secrets: Secrets,
    /// Lets the node pay from another account. Without it, the node's own account pays.
    pub mandate: Option<Mandate>,
    /// What the task is for. It affects the priority on a busy host.
    pub purpose: Option<Purpose>,
    /// The directory in which the client stores the output files. The node only records it.
    pub output_dir: Option<String>,
    /// The client's working directory, below which it stores all other files. The node only records
    /// it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub work_dir: Option<String>,
    /// Where the program came from. The node only records it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<Box<Origin>>,
    /// The agents that wait for this task, outermost first. The task never calls one of them. The
    /// node sets this when an agent makes a call for a job.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub callers: Vec<AgentId>,
}

/// How many parts the requester's node runs again before it pays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Verify {
    Always,
    /// All parts of a new host, and a smaller share as its results keep matching. An operator's
    /// host starts with the smallest share.
    #[default]
    Sampled,
    Never,
}

/// The first criterion for choosing a host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Prefer {
    /// The earliest predicted finish.
    #[default]
    Fast,
    /// The lowest price.
    Cheap,
    /// The lowest carbon intensity.
    Green,
}

impl Prefer {
    /// Returns whether a price or an intensity is within a quarter of the `best`, so that speed
    /// decides between them.
    pub const fn is_near_best(measure: u64, best: u64) -> bool {
        measure <= best.saturating_add(best / 4)
    }
}

impl fmt::Display for Prefer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&format!("{self:?}").to_lowercase())
    }
}

/// The reason why a task description is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error("the task has {0} parts, but it must have between 1 and {PARTS_MAX}")]
    Parts(usize),
    #[error(
        "any program can have the skill `run`, so name an agent; find one with \
         `mesh30k mesh agents WORDS`"
    )]
    UnnamedAgent,
    #[error("a label, part name or directory is longer than {TEXT_BYTES_MAX} bytes")]
    Text,
    #[error("the task has {0} columns, but its key columns or a part's values do not match them")]
    Columns(usize),
    #[error(
        "the sweep's {what} has {bytes} bytes, but the limit is {limit}; remove the unused columns, or submit several tasks"
    )]
    SweepSize {
        what: &'static str,
        bytes: usize,
        limit: usize,
    },
    #[error("the task's name has {0} bytes, but it must have between 1 and {NAME_BYTES_MAX}")]
    NameLength(usize),
    #[error("the task's name contains {0:?}; use a name without control characters, `*` and `?`")]
    NameCharacter(char),
    #[error("the task has {count} {what}, but the limit is {limit}; use fewer")]
    TooMany {
        what: &'static str,
        count: usize,
        limit: usize,
    },
    #[error(transparent)]
    Job(#[from] JobError),
    #[error(transparent)]
    Secrets(#[from] TooManySecrets),
    #[error("an attached agent takes only stdin; remove the arguments, mounts and secrets")]
    AgentArguments,
    #[error(
        "the input has {0} bytes, but an attached agent takes at most {INPUT_BYTES_MAX}; use \
         --split"
    )]
    AgentInput(u64),
    #[error("--within is {within}, but must exceed the timeout ({timeout}), and by at most 48 h")]
    Within { within: SpanMs, timeout: SpanMs },
    #[error("the mandate is for another task")]
    Mandate,
    #[error("a native job is not deterministic, so it cannot be verified; remove --verify always")]
    VerifiedNative,
    #[error(
        "--all gives everyone the same input, but the task has {0} parts; remove --each, --array \
         or --split"
    )]
    AllWithParts(usize),
    #[error(
        "the task has {0} parts, but --all and --together need between 1 and {GROUP_PARTS_MAX}"
    )]
    GroupParts(usize),
    #[error("--min is {minimum}, but must be between 1 and the number of parts, which is {parts}")]
    Minimum { minimum: u32, parts: usize },
    #[error("--min applies only to --all and --together")]
    MinimumWithoutGroup,
    #[error("--compare needs --all, and its minimum is always two thirds, so it takes no --min")]
    Comparison,
    #[error("with --all or --together, no part runs twice; remove {0}")]
    GroupOption(&'static str),
    #[error(
        "a task with {0} ranks needs as many parts and `together`, and neither `all` nor a minimum"
    )]
    Ranks(u32),
    #[error("a job with {0} depends on more than its inputs; remove --idempotent")]
    IdempotentWithTunnels(&'static str),
    #[error("--all, --together and --nodes start all of their parts at once; remove {0}")]
    LimitOfGroup(&'static str),
    #[error(
        "`streams_stdin` needs one native part with an empty `stdin`, and none of `is_idempotent`, \
         `all`, `together`, `after` and `within_ms`"
    )]
    StreamedStdin,
    #[error("--allow-failed applies only to the tasks of --after")]
    AllowFailedWithoutAfter,
    #[error("--exclude-host excludes every node that the task may use")]
    NoHostLeft,
    #[error(
        "only a native job without --compare can be retried with other files; start a new task \
         with `mesh30k run`"
    )]
    NewCode,
}

impl TaskOptions {
    /// Returns whether the task is a [group].
    pub const fn is_group(&self) -> bool {
        self.all || self.together
    }

    /// Returns whether the task may run on `host`.
    pub fn allows(&self, host: NodeId) -> bool {
        !self.excluded_hosts.contains(&host)
            && (self.hosts.is_empty() || self.hosts.contains(&host))
    }
}

impl TaskSpec {
    /// Returns whether a host may stop a running part for more important work, so that it runs
    /// again later.
    pub const fn may_restart(&self) -> bool {
        let is_repeatable = !self.options.at_most_once && !self.options.is_group();
        match &self.program {
            Program::Wasm(_) => is_repeatable,
            Program::Native(native) => {
                let connectivity = native.connectivity;
                is_repeatable && !connectivity.is_interactive() && connectivity.ranks.is_none()
            }
            Program::Agent(_) => false,
        }
    }

    /// Returns the program and the arguments of the first part. A call to an agent has none.
    pub fn first_command(&self) -> impl Iterator<Item = &str> {
        let shared = match &self.program {
            Program::Native(program) => Some(&program.args),
            Program::Wasm(program) => Some(&program.args),
            Program::Agent(_) => None,
        };
        let words = shared
            .zip(self.parts.first())
            .into_iter()
            .flat_map(|(shared, part)| shared.iter().chain(&part.args));
        words.map(String::as_str)
    }

    /// Returns whether the task is native or has several parts, and no agent waits for it.
    pub const fn is_batch(&self) -> bool {
        let has_several_parts = self.parts.len() > 1 || self.options.is_group();
        self.options.callers.is_empty()
            && (matches!(self.program, Program::Native(_)) || has_several_parts)
    }

    /// Returns whether the task waits for the hosts of a private mesh without limit. All tasks do,
    /// except calls whose caller expects an answer soon.
    pub const fn is_patient(&self) -> bool {
        let options = &self.options;
        self.is_batch()
            || options.callers.is_empty() && !options.fail_if_frozen && !options.at_most_once
    }

    /// Returns whether the task waits until its timeout for an agent that is known but absent, in
    /// any kind of mesh.
    pub const fn awaits_agent(&self) -> bool {
        let options = &self.options;
        let may_wait =
            options.timeout_ms.is_some() && options.callers.is_empty() && !options.fail_if_frozen;
        may_wait && matches!(self.program, Program::Agent(_))
    }

    /// Gives every part the files of `tree`, which replace all others with the same paths.
    pub(crate) fn mount_last(&mut self, tree: BlobRef) {
        let mount = Mount {
            path: "/".to_owned(),
            tree,
        };
        let Some(shared) = self.program.mounts_mut() else {
            return;
        };
        if self.parts.iter().all(|part| part.mounts.is_empty()) {
            return shared.push(mount);
        }
        for part in &mut self.parts {
            part.mounts.push(mount.clone());
        }
    }

    /// Returns how many parts must succeed.
    pub fn minimum(&self) -> u32 {
        let parts = u32::try_from(self.parts.len()).unwrap_or(u32::MAX);
        if self.options.compare {
            return parts.saturating_mul(2).div_ceil(3);
        }
        self.options.minimum.unwrap_or(Minimum::ALL).of(parts)
    }

    /// Checks the size of a group whose parts are known.
    ///
    /// # Errors
    /// Fails if it has too many parts, or fewer than its minimum.
    pub fn check_group_size(&self) -> Result<(), SpecError> {
        let parts = self.parts.len();
        let minimum = self.minimum();
        if !(1..=GROUP_PARTS_MAX).contains(&parts) {
            return Err(SpecError::GroupParts(parts));
        }
        if (1..=parts).contains(&(minimum as usize)) {
            Ok(())
        } else {
            Err(SpecError::Minimum { minimum, parts })
        }
    }

    fn check_group(&self) -> Result<(), SpecError> {
        let options = &self.options;
        if options.compare && (!options.all || options.minimum.is_some()) {
            return Err(SpecError::Comparison);
        }
        if !options.is_group() {
            return match options.minimum {
                Some(_) => Err(SpecError::MinimumWithoutGroup),
                None => Ok(()),
            };
        }

        if options.verify.is_some_and(|verify| verify != Verify::Never) {
            return Err(SpecError::GroupOption("--verify"));
        }
        if matches!(&self.program, Program::Native(program) if program.checkpoint.is_some()) {
            return Err(SpecError::GroupOption("--checkpoint"));
        }
        if options.at_most_once {
            return Err(SpecError::GroupOption("`at_most_once`"));
        }

        match self.parts.len() {
            _ if !options.all => self.check_group_size(),
            1 => Ok(()),
            parts => Err(SpecError::AllWithParts(parts)),
        }
    }

    fn check_connectivity(&self) -> Result<(), SpecError> {
        let connectivity = self.program.connectivity();
        let Some(option) = connectivity.option() else {
            return Ok(());
        };
        if self.program.is_idempotent() {
            return Err(SpecError::IdempotentWithTunnels(option));
        }
        let options = &self.options;
        let is_gang = options.together && !options.all && options.minimum.is_none();
        match connectivity.ranks {
            Some(Ranks { count, .. }) if !is_gang || count as usize != self.parts.len() => {
                Err(SpecError::Ranks(count))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the task may start before its stdin is complete. It must start now, run on
    /// one host at a time, and have no place in the result cache.
    pub const fn can_stream_stdin(&self) -> bool {
        let options = &self.options;
        matches!(self.program, Program::Native(_))
            && !self.program.is_idempotent()
            && !options.is_group()
            && options.after.is_empty()
            && options.within_ms.is_none()
    }

    /// Checks everything that can be checked without reading the task's files.
    pub fn check(&self) -> Result<(), SpecError> {
        if !(1..=PARTS_MAX).contains(&self.parts.len()) {
            return Err(SpecError::Parts(self.parts.len()));
        }

        let names = self.parts.iter().map(|part| &part.name);
        let dirs = self.options.output_dir.iter().chain(&self.options.work_dir);
        if names
            .chain([&self.label])
            .chain(dirs)
            .any(|text| text.len() > TEXT_BYTES_MAX)
        {
            return Err(SpecError::Text);
        }
        self.options.check_lengths()?;
        self.options.check_controls()?;
        self.check_sweep()?;
        if let Some(origin) = &self.options.origin {
            origin.check()?;
        }

        let timeout_ms = self.options.timeout_ms.unwrap_or(0);
        let is_possible =
            |within_ms: &u64| (1..=WITHIN_MS_MAX).contains(&within_ms.saturating_sub(timeout_ms));
        if let Some(within_ms) = self
            .options
            .within_ms
            .filter(|within_ms| !is_possible(within_ms))
        {
            return Err(SpecError::Within {
                within: SpanMs(within_ms),
                timeout: SpanMs(timeout_ms),
            });
        }

        if self
            .options
            .mandate
            .as_ref()
            .is_some_and(|mandate| mandate.terms.task != self.id)
        {
            return Err(SpecError::Mandate);
        }
        if let Program::Agent(query) = &self.program {
            query.check()?;
        }
        let has_one_empty_part = matches!(self.parts.as_slice(), [part] if part.stdin.size == 0);
        if self.options.streams_stdin && !(has_one_empty_part && self.can_stream_stdin()) {
            return Err(SpecError::StreamedStdin);
        }
        self.check_group()?;
        self.check_connectivity()?;
        self.options.secrets.check()?;
        self.check_parts(&self.options.secrets)
    }

    /// Checks the job of each part, as it would be with these secrets.
    pub fn check_parts(&self, secrets: &Secrets) -> Result<(), SpecError> {
        let salted = secrets.clone().salted(Hash::ZERO);
        let mut program = self.program.clone();
        match &mut program {
            Program::Wasm(WasmProgram { env, .. }) | Program::Native(NativeProgram { env, .. }) => {
                salted.add_to(env)
            }
            Program::Agent(_) if secrets.is_empty() => {}
            Program::Agent(_) => return Err(SpecError::AgentArguments),
        }
        if !self.options.after.is_empty()
            && let Some(mounts) = program.mounts_mut()
        {
            // The inherited files need a mount too.
            mounts.push(Mount {
                path: "/".to_owned(),
                tree: BlobRef::of(b""),
            });
        }

        // A job copies all shared settings, so build it only for the parts that come closest to its
        // limits.
        let largest = self
            .parts
            .iter()
            .max_by_key(|part| encode(&(&part.args, &part.mounts)).len());
        let most_mounts = self.parts.iter().max_by_key(|part| part.mounts.len());
        for part in largest.into_iter().chain(most_mounts) {
            self.check_part(&program, part)?;
        }

        // Check every part against a copy of the program that has almost no shared settings.
        if let Program::Wasm(WasmProgram {
            args, env, mounts, ..
        })
        | Program::Native(NativeProgram {
            args, env, mounts, ..
        }) = &mut program
        {
            *args = args
                .iter()
                .take(1)
                .map(|command| format!("{command:.1}"))
                .collect();
            env.clear();
            mounts.clear();
        }
        self.parts
            .iter()
            .try_for_each(|part| self.check_part(&program, part))
    }

    fn check_part(&self, program: &Program, part: &PartSpec) -> Result<(), SpecError> {
        match program {
            Program::Wasm(program) => Ok(program.job(part).check()?),
            Program::Native(_) if self.options.verify == Some(Verify::Always) => {
                Err(SpecError::VerifiedNative)
            }
            Program::Native(program) if program.args.is_empty() => Err(JobError::NoCommand.into()),
            Program::Native(program) => Ok(program.job(part).check()?),
            Program::Agent(_) if !part.args.is_empty() || !part.mounts.is_empty() => {
                Err(SpecError::AgentArguments)
            }
            Program::Agent(_) if part.stdin.size > INPUT_BYTES_MAX as u64 => {
                Err(SpecError::AgentInput(part.stdin.size))
            }
            Program::Agent(_) => Ok(()),
        }
    }
}

impl Program {
    /// Returns what each part asks for, if the program is native.
    pub const fn resources(&self) -> Option<ResourceRequest> {
        if let Self::Native(program) = self {
            Some(program.resources)
        } else {
            None
        }
    }

    /// Returns the tunnels that the parts need.
    pub fn connectivity(&self) -> Connectivity {
        if let Self::Native(program) = self {
            program.connectivity
        } else {
            Connectivity::default()
        }
    }

    /// Returns which files each part returns.
    pub const fn outputs(&self) -> Outputs {
        if let Self::Native(program) = self {
            program.outputs
        } else {
            Outputs::OutDir
        }
    }

    /// Returns the subdirectory in which a native command starts.
    pub fn start_dir(&self) -> Option<&str> {
        if let Self::Native(program) = self {
            program.start_dir.as_deref()
        } else {
            None
        }
    }

    /// Returns the mounts that all parts share.
    pub fn mounts(&self) -> &[Mount] {
        match self {
            Self::Wasm(program) => &program.mounts,
            Self::Native(program) => &program.mounts,
            Self::Agent(_) => &[],
        }
    }

    pub(crate) const fn mounts_mut(&mut self) -> Option<&mut Vec<Mount>> {
        match self {
            Self::Wasm(program) => Some(&mut program.mounts),
            Self::Native(program) => Some(&mut program.mounts),
            Self::Agent(_) => None,
        }
    }

    /// Returns the directory of layers, if the program runs in a container image.
    pub fn layers(&self) -> Option<BlobRef> {
        let Self::Native(program) = self else {
            return None;
        };
        program.environment.as_ref().and_then(Environment::layers)
    }

    /// Returns the directories that all parts need: that of the environment, and then the mounts.
    pub fn trees(&self) -> impl Iterator<Item = BlobRef> {
        let environment = if let Self::Native(program) = self {
            program.environment.as_ref().and_then(Environment::tree)
        } else {
            None
        };
        environment
            .into_iter()
            .chain(self.mounts().iter().map(|mount| mount.tree))
    }

    /// Returns whether it is safe to hedge a part and to cache its result.
    pub const fn is_idempotent(&self) -> bool {
        match self {
            Self::Wasm(_) => true,
            Self::Native(program) => program.is_idempotent,
            Self::Agent(_) => false,
        }
    }
}

impl NativeProgram {
    /// Returns what a host must have in order to run the parts.
    pub fn requirements(&self) -> Requirements {
        let part = PartSpec {
            name: String::new(),
            stdin: BlobRef::of(b""),
            args: Vec::new(),
            mounts: Vec::new(),
            values: Vec::new(),
        };
        self.job(&part).requirements()
    }

    /// Returns the job that runs this program on one part.
    pub fn job(&self, part: &PartSpec) -> NativeJob {
        NativeJob {
            args: [self.args.as_slice(), &part.args].concat(),
            env: self.env.clone(),
            stdin: part.stdin,
            mounts: [self.mounts.as_slice(), &part.mounts].concat(),
            working_dir: self.working_dir.clone(),
            start_dir: self.start_dir.clone(),
            outputs: self.outputs,
            data: self.data.clone(),
            caches: self.caches.clone(),
            environment: self.environment.clone(),
            resources: self.resources,
            needs_network: self.needs_network,
            needs_confinement: self.needs_confinement,
            connectivity: self.connectivity,
            checkpoint: self.checkpoint_policy(),
        }
    }

    /// Returns the checkpoint policy of the jobs. An interactive job always has one, because a
    /// person's work cannot be repeated. Ranks do not continue from their checkpoints, but their
    /// user can save the files.
    fn checkpoint_policy(&self) -> Option<CheckpointPolicy> {
        let is_saved = self.connectivity.is_interactive();
        let default = is_saved.then_some(CheckpointPolicy {
            path: None,
            interval_ms: INTERACTIVE_INTERVAL_MS,
        });
        self.checkpoint.clone().or(default)
    }
}

impl WasmProgram {
    /// Returns the job that runs this program on one part.
    pub fn job(&self, part: &PartSpec) -> Job {
        Job {
            engine: ENGINE_VERSION,
            module: self.module,
            args: [self.args.as_slice(), &part.args].concat(),
            env: self.env.clone(),
            stdin: part.stdin,
            mounts: [self.mounts.as_slice(), &part.mounts].concat(),
            limits: self.limits,
        }
    }
}

impl AgentQuery {
    /// Checks that the matching agents can replace each other. Models and reviewers can, but
    /// arbitrary programs cannot.
    ///
    /// # Errors
    /// Returns [`SpecError::UnnamedAgent`] if the query matches every program.
    pub const fn check(&self) -> Result<(), SpecError> {
        match (self.name, self.skill) {
            (None, None | Some(Skill::Run)) => Err(SpecError::UnnamedAgent),
            _ => Ok(()),
        }
    }

    /// Returns the nodes that the caller has listed, if any.
    pub fn listed_hosts(&self) -> Option<BTreeSet<NodeId>> {
        match self.pool? {
            Pool::Listed(hosts) => Some(hosts.into()),
            Pool::Permanent | Pool::Any => None,
        }
    }

    /// Returns whether an agent has the query's name and skill. The owner is not compared.
    pub fn matches(&self, name: AgentName, skill: Skill) -> bool {
        self.name.is_none_or(|wanted| wanted == name)
            && self.skill.is_none_or(|wanted| wanted == skill)
    }
}

impl fmt::Display for AgentQuery {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.name, self.skill) {
            (Some(name), _) => write!(formatter, "{name}")?,
            (None, Some(skill)) => write!(formatter, "{skill}")?,
            (None, None) => formatter.write_str("*")?,
        }
        self.owner
            .map_or(Ok(()), |owner| write!(formatter, "@{owner}"))
    }
}
