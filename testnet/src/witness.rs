//! Stall detection with witness processes, which only sleep and then report how late they woke.
//!
//! A timing check can fail because the code is slow, or because the machine stalled (a busy
//! hypervisor, a swapping laptop). A node that woke late cannot distinguish the two. A witness
//! process shares no code path with the nodes, so if it also woke late at that instant, the machine
//! stalled. Only then may a failed check be discarded as *void* and repeated.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_platform::control::pin_to_separate_cpus;
use mesh30k_runtime::clock::wall_us;
use mesh30k_runtime::priority::minimise_timer_slack;

/// Maximum number of times that a timing check is repeated because the machine stalled.
pub const REPEATS_MAX: usize = 5;
/// Stall threshold, in microseconds. A longer wake-up delay means that the machine stalled.
const STALL_US: i64 = 5_000;
/// Maximum number of processes that [`Witness::per_cpu`] starts.
const PROCESSES_MAX: usize = 8;

/// Returns whether a wake-up delay of `late_us` microseconds shows that the machine stalled.
pub const fn is_stall(late_us: i64) -> bool {
    late_us > STALL_US
}

/// Returns whether this process runs in CI. In CI, a timing check fails if the machine stalls too
/// often. Elsewhere this only causes a warning.
pub fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| !["", "0", "false"].contains(&value.as_str()))
}

struct Sleeper {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Drop for Sleeper {
    fn drop(&mut self) {
        // These calls fail only if the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A group of processes that detect machine stalls by measuring their own wake-up delay. They use
/// no CPU time while they sleep, and are killed on drop.
pub struct Witness(Vec<Sleeper>);

impl Witness {
    /// Starts `count` processes of `program`, the `mesh30k` binary, and waits until they are ready.
    pub fn start(program: &Path, count: usize) -> Result<Self> {
        let start = |_| -> Result<Sleeper> {
            let mut child = Command::new(program)
                .args(["testnet", "witness"])
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .context("cannot start a stall witness")?;
            let input = child.stdin.take().context("a stall witness has no stdin")?;
            let output = BufReader::new(
                child
                    .stdout
                    .take()
                    .context("a stall witness has no stdout")?,
            );
            Ok(Sleeper {
                child,
                input,
                output,
            })
        };

        let mut witness = Self((0..count).map(start).collect::<Result<_>>()?);
        // Wait for one reply from each process, so that its startup time is never mistaken for a
        // stall.
        witness.sleep_until(wall_us())?;
        Ok(witness)
    }

    /// Starts one process for each CPU, up to eight. On Linux each process is pinned to its CPU,
    /// because a hypervisor may stall a single CPU.
    ///
    /// # Errors
    /// Same as [`Self::start`].
    pub fn per_cpu(program: &Path) -> Result<Self> {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let witness = Self::start(program, cpus.min(PROCESSES_MAX))?;
        if let Err(error) = pin_to_separate_cpus(witness.0.iter().map(|sleeper| &sleeper.child)) {
            tracing::debug!(%error, "the stall witnesses are not pinned to CPUs");
        }
        Ok(witness)
    }

    /// Makes every process sleep until `at_us` (Unix time in microseconds). Returns how late each
    /// one woke, in microseconds.
    ///
    /// # Errors
    /// Fails if a process has exited.
    pub fn sleep_until(&mut self, at_us: i64) -> Result<Vec<i64>> {
        let instant = format!("{at_us}\n");
        for sleeper in &mut self.0 {
            sleeper
                .input
                .write_all(instant.as_bytes())
                .context("a stall witness exited")?;
        }

        let read = |sleeper: &mut Sleeper| -> Result<i64> {
            let mut line = String::new();
            sleeper
                .output
                .read_line(&mut line)
                .context("a stall witness exited")?;
            line.trim()
                .parse()
                .with_context(|| format!("a stall witness printed {line:?} instead of a number"))
        };
        self.0.iter_mut().map(read).collect()
    }

    /// Like [`Self::sleep_until`], but returns only the largest delay.
    ///
    /// # Errors
    /// Fails if a process has exited.
    pub fn worst_delay_us(&mut self, at_us: i64) -> Result<i64> {
        Ok(self.sleep_until(at_us)?.into_iter().max().unwrap_or(0))
    }
}

/// Runs the main loop of a witness process.
///
/// Each line of stdin is a Unix time in microseconds. The process sleeps until that time and prints
/// how late it woke. Its timer has the same precision as a node's release timer.
///
/// # Errors
/// Fails if a line is not a number or stdout is closed.
pub fn serve() -> Result<()> {
    minimise_timer_slack();
    for line in std::io::stdin().lines() {
        let at_us: i64 = line?
            .trim()
            .parse()
            .context("expected a Unix time in microseconds")?;
        let ahead_us = at_us.saturating_sub(wall_us()).max(0).unsigned_abs();
        std::thread::sleep(Duration::from_micros(ahead_us));
        let late_us = wall_us().saturating_sub(at_us);
        writeln!(std::io::stdout(), "{late_us}")?;
    }
    Ok(())
}
