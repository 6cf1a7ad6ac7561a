//! Quiescence detection: guesses when a program that declares nothing is between two saves.
//!
//! A save may consist of several files, so it is not enough that none is open for writing. Each
//! file and directory must also have been unchanged for half of the pause before its last change,
//! or for [`QUIET_MAX`]. This assumes that a program computes for longer between two saves than
//! between two files of one save. Time in which it waits for a core or for the disk does not count.
//!
//! Logs often lie beside the saves, and are never closed. They are ignored if they are open for
//! appending, or have been open for [`ALWAYS_OPEN`] without growing much.

use std::collections::BTreeMap;
use std::time::Duration;

const QUIET_MAX: Duration = Duration::from_secs(10);
/// Exceeds the error of the CPU times in `/proc`, which could be all the progress of a starved job.
const STARVED_QUIET_MIN: Duration = Duration::from_millis(50);
/// A job is starved if it progresses this many times more slowly than the time.
const STARVED_SLOWDOWN: u32 = 10;
/// Two observations say little about a longer time between them.
const STEP_MAX: Duration = Duration::from_secs(1);
pub(super) const ALWAYS_OPEN: Duration = Duration::from_secs(60);
/// A file that grows by this much within [`ALWAYS_OPEN`] is a large save, and not a log.
const LOG_GROWTH_BYTES_MAX: u64 = 8 << 20;

/// Identifies one version of a file or a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stamp {
    pub(super) inode: u64,
    pub(super) changed_ns: i64,
    pub(super) bytes: u64,
}

/// How a file is open. If it is open twice, the greater value counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Writer {
    Appending,
    Overwriting,
}

/// What the checkpoint path holds at one moment. The keys are paths in the working directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    pub(super) stamps: BTreeMap<String, Stamp>,
    pub(super) writers: BTreeMap<String, Writer>,
}

/// What a job asks of its machine at one moment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    /// The CPU time so far.
    pub(super) cpu: Duration,
    pub(super) busy_threads: u32,
}

#[derive(Debug, Default)]
pub(super) struct Quiescence {
    latest: Observation,
    observed_at: Duration,
    load: Load,
    is_starved: bool,
    /// A clock that runs while the job computes or sleeps.
    progress: Duration,
    /// The same, but it stands still while a save has a file open.
    idle: Duration,
    changes: BTreeMap<String, LastChange>,
    /// The files that are open for overwriting.
    open: BTreeMap<String, OpenFile>,
}

#[derive(Clone, Copy, Debug)]
struct LastChange {
    /// On the clock [`Quiescence::idle`].
    at: Duration,
    /// For how long afterwards the save may continue.
    quiet: Duration,
    /// How much of `quiet` passes on to the next change. The pause before the first change includes
    /// the program's start, so it says nothing about later ones.
    lasting: Duration,
}

#[derive(Debug)]
struct OpenFile {
    inode: u64,
    initial_bytes: u64,
    /// On the clock [`Quiescence::progress`].
    since: Duration,
    is_log: bool,
}

impl Quiescence {
    pub(super) fn new(initial: Observation) -> Self {
        Self {
            latest: initial,
            ..Self::default()
        }
    }

    pub(super) const fn latest(&self) -> &Observation {
        &self.latest
    }

    /// Takes an observation. The job has run for `now`.
    pub(super) fn observe(&mut self, seen: Observation, now: Duration, load: Load) {
        let previous = self.idle;
        if now > self.observed_at {
            self.advance_clocks(now, load);
        }
        self.track_open_files(&seen);

        self.changes
            .retain(|path, _| seen.stamps.contains_key(path));
        for (path, stamp) in &seen.stamps {
            let is_log = seen.writers.contains_key(path)
                && self.open.get(path).is_none_or(|file| file.is_log);
            let is_same_write = self
                .changes
                .get(path)
                .is_some_and(|change| change.at == self.idle);
            if self.latest.stamps.get(path) != Some(stamp) && !is_log && !is_same_write {
                self.changes
                    .insert(path.clone(), self.next_change(path, previous));
            }
        }

        self.latest = seen;
    }

    fn advance_clocks(&mut self, now: Duration, load: Load) {
        let elapsed = now.saturating_sub(self.observed_at).min(STEP_MAX);
        let busy_threads = load.busy_threads.max(self.load.busy_threads);
        let cpu = load.cpu.saturating_sub(self.load.cpu);
        let step = match cpu.checked_div(busy_threads) {
            Some(cpu_per_thread) => cpu_per_thread.min(elapsed),
            None => elapsed,
        };

        self.progress += step;
        if self.open_file().is_none() {
            self.idle += step;
        }
        self.is_starved = step * STARVED_SLOWDOWN < elapsed;
        self.observed_at = now;
        self.load = load;
    }

    /// Returns whether the program was between two saves at the last observation.
    pub(super) fn is_quiescent(&self) -> bool {
        let quiet_min = if self.is_starved {
            STARVED_QUIET_MIN
        } else {
            Duration::ZERO
        };
        self.open_file().is_none()
            && self
                .changes
                .values()
                .all(|change| self.idle >= change.at + change.quiet.max(quiet_min))
    }

    /// Returns a file that is open for overwriting, and is not a log.
    pub(super) fn open_file(&self) -> Option<&str> {
        self.open
            .iter()
            .find(|(_, file)| !file.is_log)
            .map(|(path, _)| path.as_str())
    }

    /// Describes a change of `path` since the observation at `previous`.
    fn next_change(&self, path: &str, previous: Duration) -> LastChange {
        let at = self.idle;
        if let Some(last) = self.changes.get(path) {
            let fading = last.lasting.saturating_sub(at.saturating_sub(last.at) / 2);
            let quiet = QUIET_MAX
                .min(previous.saturating_sub(last.at) / 2)
                .max(fading);
            return LastChange {
                at,
                quiet,
                lasting: quiet,
            };
        }

        // A new file follows the rhythm of its directory, which it has just changed.
        let parent = path
            .rsplit_once('/')
            .and_then(|(parent, _)| self.changes.get(parent));
        let quiet = parent.map_or_else(|| QUIET_MAX.min(previous / 2), |parent| parent.quiet);
        LastChange {
            at,
            quiet,
            lasting: Duration::ZERO,
        }
    }

    fn track_open_files(&mut self, seen: &Observation) {
        let now = self.progress;
        let mut earlier = std::mem::take(&mut self.open);
        for (path, _) in seen
            .writers
            .iter()
            .filter(|(_, writer)| **writer == Writer::Overwriting)
        {
            let Some(&Stamp { inode, bytes, .. }) = seen.stamps.get(path) else {
                continue;
            };

            // A file that has shrunk was opened again for the next save.
            let has_shrunk = self
                .latest
                .stamps
                .get(path)
                .is_some_and(|before| bytes < before.bytes);
            let continues = |file: &OpenFile| {
                let is_slow =
                    file.is_log || bytes.saturating_sub(file.initial_bytes) < LOG_GROWTH_BYTES_MAX;
                file.inode == inode && !has_shrunk && is_slow
            };

            let opened = OpenFile {
                inode,
                initial_bytes: bytes,
                since: now,
                is_log: false,
            };
            let mut file = earlier.remove(path).filter(continues).unwrap_or(opened);
            file.is_log |= now.saturating_sub(file.since) >= ALWAYS_OPEN;
            self.open.insert(path.clone(), file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(50);

    #[derive(Default)]
    struct Program {
        files: Observation,
        quiescence: Quiescence,
        ticks: u32,
        load: Load,
    }

    impl Program {
        /// Lets the open files grow by `bytes` at each tick. Returns whether any tick was
        /// quiescent.
        fn run(&mut self, ticks: u32, bytes: u64) -> bool {
            let mut was_quiescent = false;
            for _ in 0..ticks {
                self.ticks += 1;
                // A log that is opened and closed at each step.
                let metrics = Stamp {
                    inode: 2,
                    changed_ns: self.ticks.into(),
                    bytes: 0,
                };
                self.files.stamps.insert("metrics".to_owned(), metrics);
                for path in self.files.writers.keys() {
                    self.files.stamps.get_mut(path).unwrap().bytes += bytes;
                }
                self.quiescence
                    .observe(self.files.clone(), TICK * self.ticks, self.load);
                was_quiescent |= self.quiescence.is_quiescent();
            }
            was_quiescent
        }

        fn open(&mut self, path: &str, writer: Writer) {
            self.files.stamps.insert(
                path.to_owned(),
                Stamp {
                    inode: 1,
                    changed_ns: self.ticks.into(),
                    bytes: 0,
                },
            );
            self.files.writers.insert(path.to_owned(), writer);
        }

        fn save(&mut self, path: &str, ticks: u32) -> bool {
            self.open(path, Writer::Overwriting);
            let was_quiescent = self.run(ticks, 1 << 20);
            self.files.writers.remove(path);
            was_quiescent
        }
    }

    #[test]
    fn program_is_quiescent_between_saves_but_never_within_one() {
        for (compute, between_files) in [(10, 2), (20, 8), (100, 40), (3_000, 190)] {
            for write in [0, 1, 30, 2_000] {
                let mut program = Program::default();
                program.open("train.log", Writer::Appending);
                for _ in 0..4 {
                    assert!(program.run(compute, 1), "{compute} {write}");
                    let torn = [
                        program.save("model", write),
                        program.run(between_files, 1),
                        program.save("adam", write),
                    ];
                    assert_eq!(torn, [false; 3], "{compute} {write}");
                }
            }
        }
    }

    #[test]
    fn time_without_a_core_is_not_quiet() {
        for compute in [1, 10, 100, 3_000] {
            let mut program = Program::default();
            for _ in 0..3 {
                program.run(compute, 0);
                program.save("model", 0);
                program.load.busy_threads = 1;
                assert!(!program.run(10_000, 0), "{compute}");
                program.save("adam", 0);
                program.load.busy_threads = 0;
            }
            assert!(program.run(300, 0), "{compute}");
        }
    }

    #[test]
    fn slow_start_does_not_block_a_program_that_saves_at_every_step() {
        let mut program = Program::default();
        program.run(10_000, 0);
        let step = (0..1_000)
            .find(|_| program.save("model", 0) || program.run(1, 0))
            .unwrap();
        assert!(step <= 2, "{step}");
    }

    #[test]
    fn file_that_is_never_closed_becomes_a_log() {
        let mut program = Program::default();
        program.open("events", Writer::Overwriting);
        assert!(!program.run(1_199, 100) && program.run(3, 100));
    }
}
