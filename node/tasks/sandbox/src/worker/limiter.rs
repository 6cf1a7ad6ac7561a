//! The memory limit of a job.
//!
//! A program can observe whether `memory.grow` fails. So growth may fail only because of the job's
//! limit. If the host itself has no memory left, the run ends without a result.

use wasmtime::{Error, ResourceLimiter, Result};

/// The size at which a table element is counted, in bytes.
const ELEMENT_BYTES: u64 = 8;
/// Maximum number of elements in a table. This is the limit in web browsers.
const ELEMENTS_MAX: usize = 10_000_000;

/// Counts linear memory, tables and the heap of exception objects against one limit.
pub(super) struct Limiter {
    limit_bytes: u64,
    pub(super) used_bytes: u64,
    /// Whether the job's limit has refused a request.
    pub(super) has_refused: bool,
    /// Whether the host failed to provide memory that the job was entitled to.
    pub(super) has_host_failed: bool,
}

impl Limiter {
    pub(super) const fn new(limit_bytes: u64) -> Self {
        Self {
            limit_bytes,
            used_bytes: 0,
            has_refused: false,
            has_host_failed: false,
        }
    }

    fn grow(&mut self, bytes: u64) -> bool {
        let total = self
            .used_bytes
            .checked_add(bytes)
            .filter(|total| *total <= self.limit_bytes);
        self.used_bytes = total.unwrap_or(self.used_bytes);
        self.has_refused |= total.is_none();
        total.is_some()
    }
}

impl ResourceLimiter for Limiter {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> Result<bool> {
        let is_possible =
            desired as u64 <= 1 << 32 && maximum.is_none_or(|maximum| desired <= maximum);
        Ok(is_possible && self.grow(desired.saturating_sub(current) as u64))
    }

    fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> Result<bool> {
        let is_possible =
            desired <= ELEMENTS_MAX && maximum.is_none_or(|maximum| desired <= maximum);
        Ok(is_possible && self.grow(desired.saturating_sub(current) as u64 * ELEMENT_BYTES))
    }

    fn memory_grow_failed(&mut self, error: Error) -> Result<()> {
        self.has_host_failed = true;
        Err(error)
    }

    fn table_grow_failed(&mut self, error: Error) -> Result<()> {
        self.memory_grow_failed(error)
    }
}
