//! Clock access.
//!
//! This is the only module of the node that reads the system clocks. All other code takes the time
//! as an argument, so that it can be tested and simulated.
//!
//! In a process that runs a node, wall-clock time is the *node clock*: the boot clock plus an
//! offset. It advances while the machine sleeps, but setting the system clock does not move it. In
//! a private mesh it follows mesh time; otherwise it follows the system clock, with steps
//! debounced. It never goes back by more than 30 s; the process restarts instead ([`Restart`]). So
//! state in memory needs no defence against wrong clocks. Stored timestamps do: they may be far in
//! the future, and deletion by age must wait for [`is_settled_for`].
#![expect(
    clippy::disallowed_methods,
    reason = "the only place that reads the system clocks"
)]

mod discipline;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_platform::launch::BootTimeUs;
use parking_lot::{Mutex, MutexGuard};

use self::discipline::Discipline;
pub use self::discipline::Restart;

/// Maximum time between reading the boot clock and the system clock. A slower pair of readings was
/// interrupted, and is repeated.
const READING_MAX_US: i64 = 200;
const READING_TRIES: usize = 8;
/// Interval at which a node calls [`check_system_clock`].
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The origin of monotonic time, set by the first clock reading.
static START: OnceLock<Instant> = OnceLock::new();
static NODE: OnceLock<NodeClock> = OnceLock::new();

struct NodeClock {
    discipline: Mutex<Discipline>,
    /// A copy of the discipline's offset, so that reading the clock takes no lock.
    offset_us: AtomicI64,
}

impl NodeClock {
    fn discipline(&self) -> MutexGuard<'_, Discipline> {
        self.discipline.lock()
    }

    fn update(&self, change: impl FnOnce(&mut Discipline)) {
        let mut discipline = self.discipline();
        change(&mut discipline);
        self.offset_us
            .store(discipline.offset_us, Ordering::Relaxed);
    }
}

/// Switches this process to the node clock. `mesh_offset_us` comes from the [`Restart`] that
/// started it, if any.
pub fn start_node_clock(mesh_offset_us: Option<i64>) {
    NODE.get_or_init(|| {
        let discipline = Discipline::new(monotonic(), system_offset_us(), mesh_offset_us);
        NodeClock {
            offset_us: AtomicI64::new(discipline.offset_us),
            discipline: Mutex::new(discipline),
        }
    });
}

/// Compares the node clock with the system clock, and returns whether the process must restart.
pub fn check_system_clock() -> Option<Restart> {
    let node = NODE.get()?;
    node.update(|discipline| discipline.on_system_clock(monotonic(), system_offset_us()));
    let restart = node.discipline().restart?;
    tracing::error!(
        "the time has gone back by {}; the node restarts",
        SpanMs(restart.back_ms)
    );
    Some(restart)
}

/// Sets the node clock by mesh time, which is the boot clock plus `offset_us`.
pub fn follow_mesh_time(offset_us: i64) {
    if let Some(node) = NODE.get() {
        node.update(|discipline| discipline.on_mesh_time(monotonic(), offset_us));
    }
}

/// Restarts the process if certified time has gone back by more than 30 s. See [`Restart`].
///
/// Call it regularly on a node whose clock does not follow mesh time, because its timers and caches
/// also hold mesh time. Blocks must confirm the step, so that time sources alone cannot restart the
/// node.
pub fn watch_certified_time(mesh_time: TimeMs, block_time: TimeMs) {
    if let Some(node) = NODE.get() {
        node.update(|discipline| discipline.on_certified_time(mesh_time, block_time));
    }
}

/// Returns whether the clock has run without a jump for long enough to delete data that seems older
/// than `age_ms`.
pub fn is_settled_for(age_ms: u64) -> bool {
    NODE.get()
        .is_none_or(|node| node.discipline().is_settled_for(monotonic(), age_ms))
}

/// Returns the system clock minus [`wall_us`]. Add it to a time that another program on this
/// machine will read.
pub fn system_ahead_us() -> i64 {
    let ahead_us = NODE
        .get()
        .map_or(0, |_| system_offset_us().saturating_sub(wall_offset_us()));
    if ahead_us.saturating_abs() > READING_MAX_US {
        ahead_us
    } else {
        0
    }
}

/// Like [`system_ahead_us`], but ignores a step of the system clock that is still being debounced.
/// A validator contributes this clock to mesh time.
pub fn debounced_ahead_us() -> i64 {
    NODE.get()
        .map_or(0, |node| node.discipline().debounced_ahead_us())
}

/// Returns the system clock minus the boot clock, in microseconds. It changes only when the system
/// clock is set.
pub fn system_offset_us() -> i64 {
    let mut least_us = i64::MAX;
    for _ in 0..READING_TRIES {
        // Preemption between the two readings can only increase their difference.
        let boot = BootTimeUs::now();
        least_us = least_us.min(system_us().saturating_sub(boot.0));
        if BootTimeUs::now().since_us(boot) <= READING_MAX_US {
            break;
        }
    }
    least_us
}

/// Returns [`wall_us`] minus the boot clock.
pub fn wall_offset_us() -> i64 {
    match NODE.get() {
        Some(node) => node.offset_us.load(Ordering::Relaxed),
        None => system_offset_us(),
    }
}

fn system_us() -> i64 {
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(after) => i64::try_from(after.as_micros()).unwrap_or(i64::MAX),
        Err(before) => i64::try_from(before.duration().as_micros()).map_or(i64::MIN, |us| -us),
    }
}

/// Returns the system clock in milliseconds since the Unix epoch, to compare with the times of
/// files and programs.
pub fn system_ms() -> u64 {
    u64::try_from(system_us() / 1_000).unwrap_or(0)
}

/// Returns the wall-clock time in microseconds since the Unix epoch, negative before 1970. It is
/// the node clock in a node, and the system clock in other processes.
pub fn wall_us() -> i64 {
    match NODE.get() {
        Some(node) => {
            BootTimeUs::now()
                .plus_us(node.offset_us.load(Ordering::Relaxed))
                .0
        }
        None => system_us(),
    }
}

/// Returns the wall-clock time in milliseconds since the Unix epoch (the unit of block time), or 0
/// before 1970.
pub fn wall_ms() -> u64 {
    u64::try_from(wall_us() / 1_000).unwrap_or(0)
}

/// Returns monotonic microseconds since the first call in this process. Values from different
/// processes are not comparable.
pub fn monotonic_us() -> u64 {
    let start = *START.get_or_init(Instant::now);
    u64::try_from(Instant::now().saturating_duration_since(start).as_micros()).unwrap_or(u64::MAX)
}

/// Like [`monotonic_us`], but in milliseconds, as used by the sans-IO state machines.
pub fn monotonic() -> TimeMs {
    TimeMs(monotonic_us().div_euclid(1_000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_are_consistent_and_monotonic() {
        let wall = wall_us();
        let first = monotonic_us();
        let second = monotonic_us();
        assert!(second >= first);
        assert!(
            wall > 1_700_000_000_000_000,
            "this machine's clock is set to before 2023"
        );
        assert!(wall_ms().abs_diff(u64::try_from(wall / 1_000).unwrap()) < 60_000);
    }
}
