//! Task execution errors.

/// The reason why a task did not run to completion. The module's memory and other state are always discarded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExecutionError {
    /// The input is not a module that this engine can run.
    #[error("invalid task module: {reason}")]
    BadModule { reason: String },
    /// The module imports a host function that the task is not permitted to use. This is detected before any code runs.
    #[error("the module imports {import}, which this task was not granted{}", import_hint(import))]
    NotGranted { import: String },
    /// The task's limits exceed the host's maximum.
    #[error("the task requests {field} = {value}; this host allows at most {limit}")]
    AboveCeiling {
        /// Name of the field in [`super::Limits`].
        field: &'static str,
        value: u64,
        limit: u64,
    },
    /// The task used all its fuel.
    #[error("out of fuel: the task used all {limit} units before it finished")]
    OutOfFuel { limit: u64 },
    /// The guest tried to grow its memory beyond the limit.
    #[error("memory limit exceeded: the task requested {asked} bytes, limit is {limit}")]
    MemoryLimit {
        /// The requested total memory size, in bytes.
        asked: u64,
        limit: u64,
    },
    /// The task exceeded its wall time limit.
    #[error("timeout: the task ran longer than {limit_ms} ms")]
    Timeout { limit_ms: u64 },
    /// The task was cancelled by a freeze, a kill switch or process shutdown.
    #[error("the task was cancelled")]
    Cancelled,
    /// The guest trapped, for example on division by zero, an out-of-bounds access, a stack overflow or an explicit
    /// abort.
    #[error("the module trapped: {reason}")]
    Trap { reason: String },
    /// The output exceeds the size limit.
    #[error("the output is {length} bytes; this task may produce at most {limit}")]
    OutputTooLarge { length: u64, limit: u64 },
    /// All of the host's execution slots and its queue are full.
    #[error("this host is busy: {running} tasks are running and {waiting} are queued")]
    Busy { running: usize, waiting: usize },
    /// The engine failed internally. This is always a fault of the host, not of the task.
    #[error("the task engine failed: {reason}")]
    Engine { reason: String },
}

/// Returns a hint on how to rebuild the module so that it does not need this import.
fn import_hint(import: &str) -> &'static str {
    match import.split_once('.') {
        Some(("env", "abort")) => "; in AssemblyScript, remove it with `--use abort=`",
        Some(("wasi_snapshot_preview1" | "wasi_unstable", _)) => {
            "; tasks have no WASI: build for a target without an operating system, such as \
             wasm32-unknown-unknown or wasm32-freestanding"
        }
        _ => "",
    }
}
