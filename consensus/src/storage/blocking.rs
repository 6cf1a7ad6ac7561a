//! Keeps Tokio's worker threads free while the disk hangs.
//!
//! A write without an fsync usually takes microseconds, so async code makes it directly. But it can
//! take forever, and a single blocked worker can stop all sockets and timers. Two rules prevent
//! that:
//!
//! 1. The databases and state files write inside [`wait_for_disk`], which first hands the worker's
//!    other tasks to another thread.
//! 2. While [`is_disk_stalled`], the node polls every task [`in_place`]. A task that then touches
//!    the disk in any way, or waits for a lock that a writer holds, blocks only itself.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

/// The disk counts as stalled while a write has taken this long. A false alarm costs only CPU time.
const STALLED_AFTER: Duration = Duration::from_millis(50);

/// The start times of the writes in progress, oldest first.
static WRITES: Mutex<Vec<Instant>> = Mutex::new(Vec::new());

/// An entry of [`WRITES`], which is removed on drop.
struct Writing(Instant);

impl Drop for Writing {
    fn drop(&mut self) {
        let mut writes = WRITES.lock();
        if let Some(index) = writes.iter().position(|began| *began == self.0) {
            writes.remove(index);
        }
    }
}

/// Runs `work` on this thread. A worker thread first hands its other tasks to another thread.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Runs `write` [`in_place`], and lets [`is_disk_stalled`] see how long it takes.
pub fn wait_for_disk<T>(write: impl FnOnce() -> T) -> T {
    let writing = Writing(Instant::now());
    WRITES.lock().push(writing.0);
    in_place(write)
}

/// Returns for how long the oldest write in progress has waited, or zero if there is none.
pub fn disk_wait() -> Duration {
    WRITES
        .lock()
        .first()
        .map_or(Duration::ZERO, Instant::elapsed)
}

/// Returns whether a write of this process is waiting for the disk for unusually long.
pub fn is_disk_stalled() -> bool {
    disk_wait() >= STALLED_AFTER
}
