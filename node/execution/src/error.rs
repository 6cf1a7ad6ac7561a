//! Why a task was refused or stopped.

/// A task that did not come to its end. The guest's store is gone in every case; nothing of it can be reused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExecutionError {
    /// The bytes are not a module this engine runs.
    #[error("not a task module: {reason}")]
    BadModule { reason: String },
    /// The module wants something the task was not granted; found before anything ran.
    #[error("the module imports {import}, which this task was not granted{}", way_out(import))]
    NotGranted { import: String },
    /// The task asks for more than the host offers.
    #[error("the task asks for {field} = {value}; this host allows at most {limit}")]
    AboveCeiling {
        /// Field of [`super::Limits`].
        field: &'static str,
        value: u64,
        limit: u64,
    },
    /// All fuel was used.
    #[error("out of fuel: the task used its {limit} units and was not done")]
    OutOfFuel { limit: u64 },
    /// The guest wanted more memory than it may have.
    #[error("memory limit: the task asked for {asked} bytes of at most {limit}")]
    MemoryLimit {
        /// Size it wanted to grow to, bytes.
        asked: u64,
        limit: u64,
    },
    /// The time was up.
    #[error("timeout: the task ran longer than {limit_ms} ms")]
    Timeout { limit_ms: u64 },
    /// Somebody stopped it: a freeze, a kill switch, the end of the process.
    #[error("the task was cancelled")]
    Cancelled,
    /// The guest did something undefined: divided by zero, left its memory, recursed too deep, gave up.
    #[error("the module trapped: {reason}")]
    Trap { reason: String },
    /// The output is longer than the task may produce.
    #[error("output of {length} bytes; this task may produce at most {limit}")]
    OutputTooLarge { length: u64, limit: u64 },
    /// The host runs and queues as many tasks as it takes.
    #[error("this host is busy: {running} tasks run and {waiting} wait")]
    Busy { running: usize, waiting: usize },
    /// The engine itself failed; a defect of the host, never of the task.
    #[error("the task engine failed: {reason}")]
    Engine { reason: String },
}

/// How the usual compilers leave an import out.
fn way_out(import: &str) -> &'static str {
    match import.split_once('.') {
        Some(("env", "abort")) => "; AssemblyScript leaves it out with `--use abort=`",
        Some(("wasi_snapshot_preview1" | "wasi_unstable", _)) => {
            "; tasks have no WASI: build for a target without a system, such as wasm32-unknown-unknown or wasm32-freestanding"
        }
        _ => "",
    }
}
