//! The energy of an attempt, as far as its requester has seen it. It counts if the attempt gives no
//! result.

use mesh30k_ledger::types::TimeMs;

/// A job may have run for this long after it was last seen to run.
const UNSEEN_MS: u64 = 2_000;
/// No run draws more than this many watts. A server with eight GPUs draws about half as much.
const POWER_W_MAX: u64 = 20_000;
/// A task may be this much older than it seems, because the requester's clock can be set back.
const CLOCK_STEP_MS: u64 = 60_000;

/// The most that one run can have used. A host's figures are capped at these, because one absurd
/// report would distort the totals permanently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunBounds {
    pub wall_us: u64,
    pub energy_mj: u64,
}

impl RunBounds {
    /// Returns the bounds for a run of a task that was submitted `age_ms` ago.
    pub const fn at_age(age_ms: u64) -> Self {
        let wall_ms = age_ms.saturating_add(CLOCK_STEP_MS);
        Self {
            wall_us: wall_ms.saturating_mul(1_000),
            energy_mj: wall_ms.saturating_mul(POWER_W_MAX),
        }
    }
}

/// What a requester knows about the energy of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RunEnergy {
    #[default]
    NotStarted,
    /// The run was seen to be running at these times.
    Running {
        first: TimeMs,
        last: TimeMs,
    },
    Finished {
        energy_mj: u64,
    },
}

impl RunEnergy {
    /// Records that the run is running at `now`.
    pub const fn on_running(&mut self, now: TimeMs) {
        match self {
            Self::NotStarted => {
                *self = Self::Running {
                    first: now,
                    last: now,
                }
            }
            Self::Running { last, .. } => *last = now,
            Self::Finished { .. } => {}
        }
    }

    /// Returns the energy until `now` in millijoules, or `None` if the run was never seen. An
    /// unfinished run is assumed to draw `power_mw` until its host fell silent.
    pub fn energy_mj(self, power_mw: u64, now: TimeMs) -> Option<u64> {
        match self {
            Self::NotStarted => None,
            Self::Running { first, last } => {
                let running_ms = now.min(last.plus_ms(UNSEEN_MS)).since_ms(first);
                Some(power_mw.saturating_mul(running_ms).div_ceil(1_000))
            }
            Self::Finished { energy_mj } => Some(energy_mj),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_admit_a_gpu_server_but_not_a_power_station() {
        const KWH_MJ: u64 = 3_600_000_000;
        let hour = RunBounds::at_age(3_600_000);
        assert!(
            (15 * KWH_MJ..25 * KWH_MJ).contains(&hour.energy_mj),
            "{hour:?}"
        );
        assert!(
            (3_600_000_000..4_000_000_000).contains(&hour.wall_us),
            "{hour:?}"
        );
    }

    #[test]
    fn stopped_run_counts_until_it_ends_or_its_host_falls_silent() {
        let mut run = RunEnergy::default();
        assert_eq!(run.energy_mj(10_000, TimeMs(5_000)), None);
        run.on_running(TimeMs(5_000));
        run.on_running(TimeMs(8_000));
        assert_eq!(run.energy_mj(10_000, TimeMs(9_000)), Some(40_000));
        assert_eq!(run.energy_mj(10_000, TimeMs(3_600_000)), Some(50_000));
    }
}
