//! Admission control: limits on the number and the memory of a node's unfinished tasks.

use std::collections::BTreeMap;
use std::fmt;

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::Hash;
use mesh30k_types::caller::Payer;

use crate::record::Submission;
use crate::spec::{PartSpec, Program, TaskOptions, TaskSpec};

/// Maximum number of unfinished tasks that use the backlog.
const QUEUED_MAX: u64 = 100_000;
/// Maximum number of unfinished tasks of each other kind. Each of these tasks has a driver.
const UNQUEUED_MAX: u64 = 1_024;
/// Maximum estimated memory of the tasks of one kind.
const MIB_MAX: u64 = 1_024;
/// The estimated memory for the state of a task and of a part, and the overhead of one string.
const TASK_BYTES: usize = 4_096;
const PART_BYTES: usize = 256;
const STRING_BYTES: usize = 40;
/// The estimated memory of a wait for another task.
const DEPENDENCY_BYTES: usize = 512;
/// One token may use a quarter of each limit.
const TOKEN_QUARTERS: u64 = 1;
/// All tokens together leave a quarter to the owner.
const ALL_TOKENS_QUARTERS: u64 = 3;

/// How a task waits. Each kind has its own limits, so a full backlog cannot refuse the calls that
/// running jobs make.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskKind {
    /// The task waits in the backlog.
    Queued,
    /// The task starts at once. A nested or at-most-once call does so because its caller may hold
    /// the slot that it would wait for. A group does so because it queues on all of its hosts.
    Immediate,
    /// The task waits for cleaner power, and then starts at once in order to meet its deadline.
    Deferred,
}

/// What one task counts towards the limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Weight {
    pub kind: TaskKind,
    pub payer: Payer,
    pub bytes: u64,
    /// True for a WASI program.
    pub is_sandboxed: bool,
}

/// A task would exceed a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the queue is full: {holder} would have {value}{unit} {kind}, but the limit is {limit}; wait \
     for some to end, or cancel some with `mesh30k task cancel`"
)]
pub struct QueueFull {
    holder: &'static str,
    kind: TaskKind,
    unit: &'static str,
    value: u64,
    limit: u64,
}

/// The unfinished tasks of each kind, for the whole node and for each token.
#[derive(Debug, Default)]
pub struct Occupancy(BTreeMap<(TaskKind, Option<Hash>), Total>);

#[derive(Clone, Copy, Debug, Default)]
struct Total {
    tasks: u64,
    programs: usize,
    bytes: u64,
}

impl Occupancy {
    /// Checks that one more task fits.
    ///
    /// # Errors
    /// Returns the first limit that the task would exceed.
    pub fn check(&self, weight: Weight) -> Result<(), QueueFull> {
        if let Payer::Token(token) = weight.payer {
            weight.check_fits(
                "this token",
                self.total_of(weight.kind, Some(token)),
                TOKEN_QUARTERS,
            )?;
            weight.check_fits(
                "all tokens",
                self.total_of_tokens(weight.kind),
                ALL_TOKENS_QUARTERS,
            )?;
        }
        weight.check_fits("this node", self.total_of(weight.kind, None), 4)
    }

    /// Returns the total of one token, or of the whole node for `None`.
    fn total_of(&self, kind: TaskKind, token: Option<Hash>) -> Total {
        self.0.get(&(kind, token)).copied().unwrap_or_default()
    }

    fn total_of_tokens(&self, kind: TaskKind) -> Total {
        let of_tokens = self
            .0
            .iter()
            .filter(|((other, token), _)| *other == kind && token.is_some());
        of_tokens.fold(Total::default(), |sum, (_, total)| Total {
            tasks: sum.tasks.saturating_add(total.tasks),
            programs: sum.programs.saturating_add(total.programs),
            bytes: sum.bytes.saturating_add(total.bytes),
        })
    }

    /// Returns the number of a token's unfinished WASI programs.
    pub fn programs_of(&self, token: Hash) -> usize {
        self.0
            .iter()
            .filter(|((_, holder), _)| *holder == Some(token))
            .map(|(_, total)| total.programs)
            .sum()
    }

    /// Counts a task, whether or not it fits.
    pub fn add(&mut self, weight: Weight) {
        for token in weight.holders() {
            let total = self.0.entry((weight.kind, token)).or_default();
            total.tasks = total.tasks.saturating_add(1);
            total.programs = total
                .programs
                .saturating_add(usize::from(weight.is_sandboxed));
            total.bytes = total.bytes.saturating_add(weight.bytes);
        }
    }

    /// Reverses [`Self::add`].
    pub fn remove(&mut self, weight: Weight) {
        for token in weight.holders() {
            let total = self.0.entry((weight.kind, token)).or_default();
            total.tasks = total.tasks.saturating_sub(1);
            total.programs = total
                .programs
                .saturating_sub(usize::from(weight.is_sandboxed));
            total.bytes = total.bytes.saturating_sub(weight.bytes);
            if total.tasks == 0 {
                self.0.remove(&(weight.kind, token));
            }
        }
    }
}

impl Weight {
    /// Estimates the memory of a task whose leases on its inputs take `lease_bytes`.
    pub fn of(submission: &Submission, lease_bytes: usize) -> Self {
        let spec = &submission.spec;
        Self {
            kind: TaskKind::of(&spec.options),
            payer: submission.submitter.payer(),
            bytes: Self::memory_bytes(spec).saturating_add(lease_bytes as u64),
            is_sandboxed: matches!(spec.program, Program::Wasm(_)),
        }
    }

    /// Estimates the memory that a task takes until it is forgotten.
    pub(crate) fn memory_bytes(spec: &TaskSpec) -> u64 {
        let options = &spec.options;
        let command = match &spec.program {
            Program::Wasm(wasm) => Some((&wasm.args, &wasm.env)),
            Program::Native(native) => Some((&native.args, &native.env)),
            Program::Agent(_) => None,
        };
        let of_command = command
            .into_iter()
            .flat_map(|(args, env)| args.iter().chain(env.keys()).chain(env.values()));

        // A stored task keeps the names of its secrets, each with an empty value.
        let secret_names = options.secrets.names();
        let no_value = String::new();
        let of_secrets = secret_names.iter().flat_map(|name| [name, &no_value]);
        let dirs = options.output_dir.iter().chain(&options.work_dir);
        let strings = of_command
            .chain(of_secrets)
            .chain(&options.columns)
            .chain([&spec.label])
            .chain(dirs);
        let string_bytes = strings.map(|string| string.len().saturating_add(STRING_BYTES));

        let part_bytes = spec.parts.iter().map(Self::part_bytes);
        let list_bytes = encode(&(
            spec.program.mounts(),
            &options.hosts,
            &options.excluded_hosts,
            &options.callers,
            &options.mandate,
        ))
        .len();

        let sizes = string_bytes.chain(part_bytes).chain([
            list_bytes,
            // The task's record has a second copy.
            options
                .origin
                .as_ref()
                .map_or(0, |origin| origin.memory_bytes().saturating_mul(2)),
            options.after.len().saturating_mul(DEPENDENCY_BYTES),
        ]);
        sizes.fold(TASK_BYTES, usize::saturating_add) as u64
    }

    /// Checks that `total` and this task together stay within `quarters` of the node's limits.
    fn check_fits(
        &self,
        holder: &'static str,
        total: Total,
        quarters: u64,
    ) -> Result<(), QueueFull> {
        let kind = self.kind;
        let tasks_max = if kind == TaskKind::Queued {
            QUEUED_MAX
        } else {
            UNQUEUED_MAX
        };
        let tasks = total.tasks.saturating_add(1);
        let mib = total.bytes.saturating_add(self.bytes).div_ceil(1 << 20);

        for (unit, value, node_limit) in [("", tasks, tasks_max), (" MiB of", mib, MIB_MAX)] {
            let limit = node_limit.saturating_mul(quarters) / 4;
            if value > limit {
                return Err(QueueFull {
                    holder,
                    kind,
                    unit,
                    value,
                    limit,
                });
            }
        }
        Ok(())
    }

    /// Estimates the memory of one part.
    pub fn part_bytes(part: &PartSpec) -> usize {
        let strings = part.args.iter().chain(&part.values).chain([&part.name]);
        let string_bytes = strings.map(|string| string.len().saturating_add(STRING_BYTES));
        string_bytes
            .chain([encode(&part.mounts).len()])
            .fold(PART_BYTES, usize::saturating_add)
    }

    /// Returns the task's token, if any, and `None` for the whole node.
    fn holders(self) -> Vec<Option<Hash>> {
        match self.payer {
            Payer::NodeAccount => vec![None],
            Payer::Token(token) => vec![Some(token), None],
        }
    }
}

impl TaskKind {
    /// Returns the kind of a task with these options.
    pub const fn of(options: &TaskOptions) -> Self {
        if options.within_ms.is_some() {
            Self::Deferred
        } else if options.at_most_once || options.is_group() || !options.callers.is_empty() {
            Self::Immediate
        } else {
            Self::Queued
        }
    }
}

impl fmt::Display for TaskKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Queued => "unfinished tasks",
            Self::Immediate => "nested or at-most-once calls and tasks with --all or --together",
            Self::Deferred => "tasks with --within",
        })
    }
}
