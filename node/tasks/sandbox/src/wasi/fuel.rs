//! The fuel costs of host calls. One unit of fuel buys about 0.25 ns, as it does inside
//! WebAssembly.

use mesh30k_types::output::Exit;

use super::fault::{Result, require};

/// Any host call.
pub(super) const CALL: u64 = 500;
/// Each read from a file on the host, which is a system call.
pub(super) const HOST_READ: u64 = 2_000;
/// Each byte that is copied.
pub(super) const COPIED_BYTE: u64 = 1;
/// Each byte by which a file grows. The byte must be allocated, and later sent and hashed.
pub(super) const STORED_BYTE: u64 = 8;
pub(super) const RANDOM_BYTE: u64 = 4;
/// Each byte of a path.
pub(super) const PATH_BYTE: u64 = 50;
/// Each buffer, subscription, string or directory entry that a call visits.
pub(super) const ITEM: u64 = 200;
/// Each file or directory that is created, moved, removed or mounted.
pub(super) const NODE: u64 = 2_000;
/// Each file that the worker must open on the host.
pub(super) const HOST_FILE: u64 = 20_000;

/// The fuel of the running program.
pub(super) struct Fuel {
    pub(super) limit: u64,
    pub(super) left: u64,
}

impl Fuel {
    pub(super) const fn used(&self) -> u64 {
        self.limit - self.left
    }

    /// Charges for `count` units of work before they are done. Ends the program if it has too
    /// little fuel.
    pub(super) fn charge(&mut self, cost: u64, count: u64) -> Result {
        let left = self.left.checked_sub(cost.saturating_mul(count));
        self.left = left.unwrap_or(0);
        require(left.is_some(), Exit::OutOfFuel)
    }
}
