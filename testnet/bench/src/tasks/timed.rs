//! Runs a command and measures its time and memory.

use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use mesh30k_testnet::launcher::peak_rss_kib;

use crate::tools::now;

/// Interval between two readings of a process's peak memory. The kernel discards that value when
/// the process exits.
const SAMPLE_PACE: Duration = Duration::from_millis(10);

/// A command that has succeeded.
pub(super) struct Timed {
    /// Wall time from start to exit, in seconds.
    pub(super) seconds: f64,
    pub(super) stdout: Vec<u8>,
    /// Peak resident memory without child processes, in KiB.
    pub(super) peak_rss_kib: u64,
}

impl Timed {
    /// Runs `command`. If it fails, the error contains its stderr.
    pub(super) fn run(command: &mut Command) -> Result<Self> {
        let started = now();
        let child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let child = child.with_context(|| format!("cannot start {command:?}"))?;

        let pid = child.id();
        let (output, seconds, peak_rss_kib) = thread::scope(|scope| {
            let sampler = scope.spawn(|| {
                std::iter::from_fn(|| peak_rss_kib(pid))
                    .inspect(|_| thread::sleep(SAMPLE_PACE))
                    .last()
                    .unwrap_or(0)
            });
            (
                child.wait_with_output(),
                started.elapsed().as_secs_f64(),
                sampler.join().unwrap_or(0),
            )
        });

        let output = output?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "{command:?} failed ({}): {}",
            output.status,
            stderr.trim()
        );
        Ok(Self {
            seconds,
            stdout: output.stdout,
            peak_rss_kib,
        })
    }
}

/// Returns true if `program` is installed and succeeds with these arguments.
pub(super) fn succeeds(program: &str, args: &[&str]) -> bool {
    Command::new(program)
        .args(args)
        .output()
        .is_ok_and(|output| output.status.success())
}
