//! The virtual clock of a hosted agent. Only the test harness may read its offset and skew.

use mesh30k_arrival_core::hosted::noise;
use mesh30k_types::time::{LocalTimeUs, round_us};

use crate::random::unit;

/// Maximum offset in either direction, in microseconds.
const MAX_OFFSET_US: f64 = 200_000.0;
/// Maximum skew in either direction, in ppm.
const MAX_SKEW_PPM: f64 = 30.0;

/// A clock that reads true time + offset + skew * elapsed time.
#[derive(Clone, Copy, Debug)]
pub struct VirtualClock {
    offset_us: f64,
    skew_ppm: f64,
    started_us: i64,
}

impl VirtualClock {
    /// Creates the clock of `agent`, derived from `seed` and started at true time `started_us`.
    pub fn seeded(seed: u64, agent: u64, started_us: i64) -> Self {
        let draw = |label| 2.0 * unit(noise(seed, agent, 0xC10C, label)) - 1.0;
        Self {
            offset_us: draw(1) * MAX_OFFSET_US,
            skew_ppm: draw(2) * MAX_SKEW_PPM,
            started_us,
        }
    }

    /// Returns the clock's reading at true time `true_us`.
    pub fn read(&self, true_us: i64) -> LocalTimeUs {
        let elapsed_us = true_us.saturating_sub(self.started_us) as f64;
        LocalTimeUs(
            true_us.saturating_add(round_us(self.offset_us + elapsed_us * self.skew_ppm / 1e6)),
        )
    }

    /// Returns the first true time, to within a microsecond, at which the clock reads `local` or
    /// later.
    pub fn true_time_of(&self, local: LocalTimeUs) -> i64 {
        let shown_us = local.0.saturating_sub(self.started_us) as f64 - self.offset_us;
        let elapsed_us = shown_us / (1.0 + self.skew_ppm / 1e6);
        self.started_us.saturating_add(round_us(elapsed_us.ceil()))
    }

    /// Returns the clock's offset at true time `true_us`. For the test harness and the simulator.
    pub fn true_offset_us(&self, true_us: i64) -> i64 {
        self.read(true_us).0.saturating_sub(true_us)
    }
}
