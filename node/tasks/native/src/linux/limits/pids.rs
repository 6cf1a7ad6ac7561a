//! The process ids of a part.
//!
//! Programs use process and thread ids as seeds and in file names. But every new PID namespace
//! counts from 1, so parts that run at the same time would get the same ids. Init therefore moves
//! the counter before each part.
//!
//! Random ids would collide in a large array. So a task has a random origin, and its parts are
//! spread evenly from there, like the points of Fibonacci hashing. That needs no coordination
//! between hosts, and leaves room for each part's children.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use mesh30k_ledger::types::Hash;
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};

use crate::linux::processes;
use crate::protocol::Launch;

/// The distance between the ids of consecutive parts. It is odd, so `n` parts differ in their
/// lowest `log2(n)` bits. Divided by the usual values of `pid_max` (2^15, 2^16 and 2^22), it has no
/// term above 5 in its continued fraction, so no two parts come close.
const STRIDE: u32 = 746_521;

/// The counter of init's PID namespace.
pub(crate) struct PidCounter {
    file: File,
    /// The largest power of two that does not exceed `pid_max`, minus 1.
    mask: u32,
}

impl PidCounter {
    /// Runs in init, while `/proc` is writable. Returns `None` if the kernel has no such counter.
    pub(crate) fn open() -> Option<Self> {
        let pid_max = processes::read("/proc/sys/kernel/pid_max")?;
        let bits = pid_max.trim().parse::<u32>().ok()?.checked_ilog2()?;
        let file = File::options()
            .write(true)
            .open("/proc/sys/kernel/ns_last_pid");
        Some(Self {
            file: file.ok()?,
            mask: (1 << bits) - 1,
        })
    }

    /// Makes the next process get the id after `position`, modulo the number of ids.
    pub(crate) fn set(&self, position: u32) -> io::Result<()> {
        let before = capabilities(None)?;
        let raised = CapabilitySets {
            effective: CapabilitySet::SYS_ADMIN,
            ..before
        };

        set_capabilities(None, raised)?;
        let written = self
            .file
            .write_all_at((position & self.mask).to_string().as_bytes(), 0);
        set_capabilities(None, before)?;
        written
    }
}

/// Returns where the ids of a part start, or `None` for a program that belongs to no task.
pub(crate) fn position(launch: &Launch) -> Option<u32> {
    // A run that continues from a checkpoint must not draw the numbers of the earlier run again.
    let resumed = launch.checkpoint.as_ref().and_then(|plan| plan.resume);
    let Hash([a, b, c, d, ..]) = Hash::derive(
        "mesh30k process ids v1",
        &[
            launch.task?.as_bytes(),
            resumed.map_or(Hash::ZERO, |it| it.tree.hash).as_bytes(),
        ],
    );
    Some(spread(u32::from_le_bytes([a, b, c, d]), launch.part))
}

const fn spread(origin: u32, part: u32) -> u32 {
    origin.wrapping_add(part.wrapping_mul(STRIDE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_has_a_fair_share_of_the_ids() {
        for ids in [1_u32 << 15, 1 << 16, 1 << 22] {
            for parts in [2, 20, 333, 1_000, 30_000] {
                let mut starts = Vec::from_iter((0..parts).map(|part| spread(7, part) % ids));
                starts.sort_unstable();

                let room = starts.windows(2).map(|pair| pair[1] - pair[0]).min();
                assert!(room > Some(ids / parts / 7), "{parts} parts, {ids} ids");
            }
        }
    }
}
