//! The request to run a job, and its result.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use mesh30k_ledger::features::priority::SchedulingPriority;
use mesh30k_ledger::types::Hash;
use mesh30k_tasks_core::host::queue::{GivingWay, Ticket};
use mesh30k_tasks_core::users::person::Person;
use mesh30k_types::blob::{BlobRef, Tree};
use mesh30k_types::job::Job;
use mesh30k_types::output::Exit;

use crate::disk_guard::DiskGuard;
use crate::gate::StartGate;
use crate::meter::FuelMeter;

/// A job and the location of its files on this host. The files must match the job's hashes and must
/// not change.
#[derive(Debug, Clone)]
pub struct Run {
    pub job: Job,
    pub module: PathBuf,
    pub stdin: PathBuf,
    /// The tree of each of the job's mounts, in the same order.
    pub mounts: Vec<Tree>,
    /// Every file of the trees.
    pub files: BTreeMap<Hash, PathBuf>,
    /// The file to create for the output archive. After an error it may be incomplete, and the
    /// caller removes it.
    pub output: PathBuf,
    /// Applies to the output archive and to the compiled module.
    pub disk: DiskGuard,
    pub person: Person,
    /// The reservation whose resources the run takes over.
    pub reserved: Option<Ticket>,
    pub priority: SchedulingPriority,
    pub giving_way: GivingWay,
    /// True if another node has sent the job.
    pub is_foreign: bool,
    /// Limit on wall time. Time spent compiling, queued, paused or waiting for a core does not
    /// count.
    pub timeout: Duration,
    pub meter: FuelMeter,
    pub gate: StartGate,
}

/// The result of a job. `exit`, `fuel` and `output` are the same on every host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Execution {
    pub exit: Exit,
    /// Fuel used, at most the job's limit.
    pub fuel: u64,
    /// The hash and size of the output archive.
    pub output: BlobRef,
    /// Wall time in microseconds, without the time spent compiling, queued or paused.
    pub wall_us: u64,
    /// Time spent compiling the module, in microseconds. It is 0 if another run compiled it.
    pub compile_us: u64,
    /// Size of the program's memories and tables when it ended, in bytes. They never shrink.
    pub peak_memory_bytes: u64,
}
