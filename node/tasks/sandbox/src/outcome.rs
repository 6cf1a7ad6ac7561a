//! The result of a finished task.

/// The exit status of a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// The guest returned an output.
    Completed,
    /// The guest returned a failure code (at least 1) and no output.
    Failed(i32),
}

impl Exit {
    /// Returns the exit code for the receipt: 0 for success, otherwise the module's failure code.
    #[must_use]
    pub fn code(self) -> i32 {
        match self {
            Self::Completed => 0,
            Self::Failed(code) => code,
        }
    }
}

/// The result of a finished task. `output_hash`, `fuel`, `peak_memory_bytes` and `exit` are identical on every host
/// with the same `engine`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Execution {
    /// The guest's output.
    pub output: Vec<u8>,
    /// BLAKE3 hash of the output.
    pub output_hash: [u8; 32],
    /// BLAKE3 hash of the module.
    pub module_hash: [u8; 32],
    /// Fuel used.
    pub fuel: u64,
    /// Time from the request to the output, in microseconds. It differs between hosts.
    pub wall_us: u64,
    /// Peak size of the linear memory, in bytes. Linear memory never shrinks.
    pub peak_memory_bytes: u64,
    /// The guest's exit status.
    pub exit: Exit,
    /// Engine name and version. Fuel is not comparable between engines.
    pub engine: &'static str,
    /// The first lines that the guest wrote with `mesh30k.log`.
    pub log: Vec<String>,
    /// Number of log lines dropped because the guest exceeded the log limit.
    pub log_dropped: u64,
}
