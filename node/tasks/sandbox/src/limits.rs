//! Resource limits for a task.

use super::ExecutionError;

/// Hard resource limits for one task, enforced while it runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum fuel. One unit is about one instruction or 64 bytes copied.
    pub fuel: u64,
    /// Maximum linear memory, in bytes.
    pub memory_bytes: u64,
    /// Maximum wall time on the host's monotonic clock, in milliseconds.
    pub wall_ms: u64,
    /// Maximum output size, in bytes.
    pub output_bytes: u64,
}

impl Default for Limits {
    /// Returns the default limits. They let the built-in modules process a few MiB of input, and are low enough to run
    /// many nodes on one machine.
    fn default() -> Self {
        Self { fuel: 2_000_000_000, memory_bytes: 16 << 20, wall_ms: 10_000, output_bytes: 1 << 20 }
    }
}

impl Limits {
    /// Checks that no limit exceeds the host's `ceiling`.
    ///
    /// # Errors
    /// Returns [`ExecutionError::AboveCeiling`] for the first limit that is too high.
    pub fn check(&self, ceiling: &Self) -> Result<(), ExecutionError> {
        let fields = [
            ("fuel", self.fuel, ceiling.fuel),
            ("memory_bytes", self.memory_bytes, ceiling.memory_bytes),
            ("wall_ms", self.wall_ms, ceiling.wall_ms),
            ("output_bytes", self.output_bytes, ceiling.output_bytes),
        ];
        for (field, value, limit) in fields {
            if value > limit {
                return Err(ExecutionError::AboveCeiling { field, value, limit });
            }
        }
        Ok(())
    }
}
