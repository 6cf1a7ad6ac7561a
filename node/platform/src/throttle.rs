//! CPU throttling of a background job, for machines on which the lowest priority is not enough.
//!
//! Niceness, `SCHED_IDLE` and autogroups count only within one CPU cgroup (`man 7 sched`). systemd
//! gives each login and each service its own, so an idle-priority job there takes about half of a
//! core from the machine's owner. `cpu.max` needs a delegated cgroup, which a node that was started
//! from a login does not have. So the job's supervisor pauses it with SIGSTOP instead.
//!
//! `/proc/stat` shows that a core is shared, but not whether the owner wants more of it. The first
//! window of a pause answers that: if the core does not stay full, the job continues. Where the
//! kernel's priorities work, a job gets too little of a full core to be paused.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::machine::{CoreShares, CpuTimes};

/// The length of one measurement, which is 25 ticks of each core.
pub const WINDOW: Duration = Duration::from_millis(250);
/// After a pause this long, the job runs for one window. It makes some progress, and the kernel can
/// move the owner's program to an idle core. That costs the owner about 3% of a core.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// After a pause that the owner did not need, the job runs for at least this long.
const COOLDOWN: Duration = Duration::from_millis(2_500);

/// A core is full if it is idle for less than this share of a window.
const FULL_IDLE_PERCENT: u64 = 20;
/// A job that uses less of a core does not disturb the owner.
const JOB_PERCENT_MIN: u64 = 8;
/// The owner's share from which a running job may be in the owner's way.
const SHARED_OWNER_PERCENT_MIN: u64 = 20;
/// The owner's share from which a full core keeps a job paused.
const BUSY_OWNER_PERCENT_MIN: u64 = 50;

/// Decides when one job must pause. The owner's programs are those with normal priority.
#[derive(Debug, Default)]
pub struct Throttle {
    state: State,
    window_start: Option<Reading>,
}

#[derive(Debug)]
struct Reading {
    at: Duration,
    job_cpu: Duration,
    cores: BTreeMap<usize, CpuTimes>,
}

impl Throttle {
    /// Returns whether the job must be paused now.
    pub const fn is_pausing(&self) -> bool {
        matches!(self.state, State::Probing | State::Paused { .. })
    }

    /// Returns whether the current window has ended. `now` is on any monotonic clock.
    pub fn is_due(&self, now: Duration) -> bool {
        self.window_start
            .as_ref()
            .is_none_or(|start| now >= start.at + WINDOW)
    }

    /// Ends the current window. `job_cpu` is the job's total CPU time, and `is_job_core` selects the
    /// cores on which it runs. If the system does not report its load, the job never pauses.
    pub fn update(
        &mut self,
        now: Duration,
        job_cpu: Duration,
        is_job_core: impl Fn(usize) -> bool,
    ) {
        let end = Reading {
            at: now,
            job_cpu,
            cores: CpuTimes::read_each_core().unwrap_or_default(),
        };
        if let Some(start) = &self.window_start {
            let window = Window::between(start, &end, is_job_core);
            self.state = self.state.next(now, &window);
        }
        self.window_start = Some(end);
    }
}

/// What happened on a job's cores between two readings.
struct Window {
    /// The job's CPU time, in percent of one core.
    job_percent: u64,
    cores: Vec<CoreShares>,
}

impl Window {
    fn between(start: &Reading, end: &Reading, is_job_core: impl Fn(usize) -> bool) -> Self {
        let used = end.job_cpu.saturating_sub(start.job_cpu);
        let elapsed = end.at.saturating_sub(start.at).max(WINDOW);
        let cores = end
            .cores
            .iter()
            .filter(|(core, _)| is_job_core(**core))
            .filter_map(|(core, times)| times.shares(start.cores.get(core)?));
        Self {
            job_percent: (100.0 * used.div_duration_f64(elapsed)) as u64,
            cores: cores.collect(),
        }
    }

    fn full_cores(&self) -> impl Iterator<Item = &CoreShares> {
        self.cores
            .iter()
            .filter(|core| core.idle_percent < FULL_IDLE_PERCENT)
    }

    fn job_shares_a_full_core(&self) -> bool {
        self.job_percent >= JOB_PERCENT_MIN
            && self.full_cores().any(|core| {
                core.niced_percent >= JOB_PERCENT_MIN
                    && core.normal_percent >= SHARED_OWNER_PERCENT_MIN
            })
    }

    fn owner_fills_a_core(&self) -> bool {
        self.full_cores()
            .any(|core| core.normal_percent >= BUSY_OWNER_PERCENT_MIN)
    }
}

#[derive(Clone, Copy, Debug)]
enum State {
    Running {
        at_least_until: Duration,
    },
    /// The job runs, but pauses if it shares a core in this window. A single shared window may be a
    /// short command, for which a pause would come too late.
    Watched,
    /// The first window of a pause, which shows whether the owner needs it.
    Probing,
    Paused {
        until: Duration,
    },
}

impl Default for State {
    fn default() -> Self {
        Self::Running {
            at_least_until: Duration::ZERO,
        }
    }
}

impl State {
    fn next(self, now: Duration, window: &Window) -> Self {
        match self {
            Self::Running { at_least_until }
                if now >= at_least_until && window.job_shares_a_full_core() =>
            {
                Self::Watched
            }
            Self::Running { .. } => self,
            Self::Watched if window.job_shares_a_full_core() => Self::Probing,
            Self::Watched => Self::default(),
            Self::Probing if window.owner_fills_a_core() => Self::Paused {
                until: now + PAUSE_MAX,
            },
            Self::Probing => Self::Running {
                at_least_until: now + COOLDOWN,
            },
            Self::Paused { until } if now < until && window.owner_fills_a_core() => self,
            Self::Paused { .. } => Self::Watched,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOWS_PER_MINUTE: u32 = 240;

    /// Models one core for a minute. The owner wants `demand` percent of it, and the kernel gives a
    /// running job at least `weight` percent. Returns the percentages that the owner and the job got.
    fn simulate(throttle: &mut Throttle, minute: u32, demand: u64, weight: u64) -> (u64, u64) {
        let mut owner_sum = 0;
        let mut job_sum = 0;
        for index in 0..WINDOWS_PER_MINUTE {
            let job = if throttle.is_pausing() {
                0
            } else {
                weight.max(100 - demand)
            };
            let owner = demand.min(100 - job);
            owner_sum += owner;
            job_sum += job;

            let window = Window {
                job_percent: job,
                cores: vec![CoreShares {
                    normal_percent: owner,
                    niced_percent: job,
                    idle_percent: 100 - owner - job,
                }],
            };
            let now = WINDOW * (minute * WINDOWS_PER_MINUTE + index);
            throttle.state = throttle.state.next(now, &window);
        }
        let count = u64::from(WINDOWS_PER_MINUTE);
        (owner_sum / count, job_sum / count)
    }

    #[test]
    fn busy_owner_keeps_the_core_and_the_job_gets_it_back() {
        for weight in [10, 17, 50, 75] {
            let mut throttle = Throttle::default();
            let (owner, _) = simulate(&mut throttle, 0, 100, weight);
            assert!(owner >= 95, "{owner}% beside a weight of {weight}%");
            let (_, job) = simulate(&mut throttle, 1, 0, weight);
            assert!(job >= 99, "{job}%");
        }
    }

    #[test]
    fn job_keeps_what_a_light_load_leaves() {
        assert_eq!(simulate(&mut Throttle::default(), 0, 0, 50), (0, 100));
        assert_eq!(simulate(&mut Throttle::default(), 0, 10, 50), (10, 90));
        let (owner, job) = simulate(&mut Throttle::default(), 0, 40, 50);
        assert!(owner == 40 && job >= 54, "{owner}% and {job}%");
    }

    #[test]
    fn job_is_never_paused_where_priorities_work() {
        assert_eq!(simulate(&mut Throttle::default(), 0, 100, 2), (98, 2));
    }

    #[test]
    fn short_commands_do_not_pause_the_job() {
        let mut throttle = Throttle::default();
        for (index, owner) in (0..).zip([50, 0, 0, 50, 0, 50, 0]) {
            let window = Window {
                job_percent: 100 - owner,
                cores: vec![CoreShares {
                    normal_percent: owner,
                    niced_percent: 100 - owner,
                    idle_percent: 0,
                }],
            };
            throttle.state = throttle.state.next(WINDOW * index, &window);
            assert!(!throttle.is_pausing());
        }
    }

    #[test]
    fn owner_on_another_core_does_not_pause_the_job() {
        let core = |normal_percent, niced_percent| CoreShares {
            normal_percent,
            niced_percent,
            idle_percent: 0,
        };
        let window = Window {
            job_percent: 100,
            cores: vec![core(100, 0), core(0, 100)],
        };
        assert!(!window.job_shares_a_full_core());
    }
}
