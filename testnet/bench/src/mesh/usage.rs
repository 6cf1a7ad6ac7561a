//! Combined CPU and memory use of a set of processes, read from `/proc`.

use std::fmt;
use std::time::Duration;

use anyhow::Result;
use mesh30k_platform::process::rss_and_pss_kib;
use serde::Serialize;

use crate::tools::{cpu_of, now};

/// Combined CPU use of a set of processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Usage {
    /// Length of the observation, in seconds.
    pub seconds: f64,
    /// CPU time used during the observation, in seconds.
    pub cpu_seconds: f64,
    /// CPU use as a percentage of one core.
    pub cpu_percent: f64,
}

/// Combined memory use of a set of processes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Memory {
    /// Sum of resident set sizes, in MiB. Shared pages (mainly program code) count once per
    /// process.
    pub rss_mib: u64,
    /// Sum of proportional set sizes, in MiB. Shared pages count once in total.
    pub pss_mib: u64,
}

impl Usage {
    /// Measures CPU use while `work` runs. Processes that exit in the meantime count as zero.
    pub fn during<E>(pids: &[u32], work: impl FnOnce() -> Result<(), E>) -> Result<Self, E> {
        let began = now();
        let before = cpu_of_all(pids);
        work()?;
        Ok(Self::new(
            now().duration_since(began),
            cpu_of_all(pids).saturating_sub(before),
        ))
    }

    /// Returns the CPU use of processes that started `elapsed` ago.
    pub fn since_start(pids: &[u32], elapsed: Duration) -> Self {
        Self::new(elapsed, cpu_of_all(pids))
    }

    fn new(elapsed: Duration, used: Duration) -> Self {
        let seconds = elapsed.as_secs_f64();
        let cpu_seconds = used.as_secs_f64();
        Self {
            seconds,
            cpu_seconds,
            cpu_percent: cpu_seconds / seconds.max(1e-9) * 100.0,
        }
    }
}

fn cpu_of_all(pids: &[u32]) -> Duration {
    pids.iter()
        .map(|pid| cpu_of(*pid).unwrap_or_default())
        .sum()
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.1} s in {:.1} s, {:.0} % of one core",
            self.cpu_seconds, self.seconds, self.cpu_percent
        )
    }
}

impl Memory {
    /// Returns the current memory use of these processes, ignoring any that have exited.
    pub fn of(pids: &[u32]) -> Self {
        let mut rss_kib = 0;
        let mut pss_kib = 0;
        for (rss, pss) in pids.iter().filter_map(|pid| rss_and_pss_kib(*pid).ok()) {
            rss_kib += rss;
            pss_kib += pss;
        }
        Self {
            rss_mib: rss_kib >> 10,
            pss_mib: pss_kib >> 10,
        }
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} MiB resident ({} MiB with shared pages counted once)",
            self.rss_mib, self.pss_mib
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tools::spin_until;

    #[test]
    fn measures_cpu_time_and_allocated_memory() {
        let pids = [std::process::id()];
        let busy = Duration::from_millis(60);
        let usage = Usage::during(&pids, || -> Result<(), ()> {
            spin_until(now() + busy);
            Ok(())
        });
        let usage = usage.unwrap();
        assert!(
            usage.cpu_seconds > 0.0 && usage.seconds >= busy.as_secs_f64(),
            "{usage:?}"
        );
        let before = Memory::of(&pids);
        let block = std::hint::black_box(vec![1_u8; 32 << 20]);
        let after = Memory::of(&pids);
        assert!(
            after.pss_mib >= before.pss_mib + 16,
            "{} bytes: {before:?} {after:?}",
            block.len()
        );
        assert!(after.rss_mib >= after.pss_mib);
    }
}
