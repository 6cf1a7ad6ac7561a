//! A synthetic model of a hosted agent's processing time: log-normal with rare pauses. No measured
//! traces of such work exist.

use mesh30k_arrival_core::hosted::noise;
use mesh30k_ledger::types::AgentClass;

use crate::random::{normal, unit};

/// Probability of a pause during a work item, for example from garbage collection or a noisy
/// neighbour. The next constant is the longest pause, as a multiple of the normal processing time.
const PAUSE_SHARE: f64 = 0.003;
const PAUSE_FACTOR: f64 = 3.0;
/// Maximum processing time, in microseconds.
const MAX_WORK_US: f64 = 600_000_000.0;

/// One agent's processing time: log-normally distributed, with a median in the range of the agent's
/// class.
#[derive(Clone, Copy, Debug)]
pub struct ProcessingModel {
    seed: u64,
    agent: u64,
    median_us: f64,
    sigma: f64,
}

impl ProcessingModel {
    /// Creates the model of `agent`, derived from `seed`.
    ///
    /// The parameters are chosen so that the total latency (one-way delay plus processing time)
    /// matches the class: 5-20 ms for A, 50-150 ms for B, 100-300 ms for C, 200-500 ms for D, and
    /// seconds for F.
    pub fn seeded(seed: u64, agent: u64, class: AgentClass) -> Self {
        let (low_us, high_us, sigma) = match class {
            AgentClass::A => (3_000.0, 12_000.0, 0.15),
            AgentClass::B => (40_000.0, 100_000.0, 0.20),
            AgentClass::C => (80_000.0, 220_000.0, 0.25),
            AgentClass::D => (180_000.0, 420_000.0, 0.25),
            AgentClass::E => (30_000.0, 150_000.0, 0.30),
            AgentClass::F => (3_000_000.0, 30_000_000.0, 0.80),
        };
        let median_us = low_us + (high_us - low_us) * unit(noise(seed, agent, 0x3093, 0));
        Self {
            seed,
            agent,
            median_us,
            sigma,
        }
    }

    /// Returns the median processing time for a cost factor kappa of 1, in microseconds.
    pub const fn median_us(&self) -> f64 {
        self.median_us
    }

    /// Returns the duration of work item number `turn` with cost factor `kappa`, in microseconds.
    pub fn draw_us(&self, turn: u64, kappa: f64) -> i64 {
        let usual = self.median_us
            * (self.sigma * normal(noise(self.seed, self.agent, 0x3094, turn))).exp();
        let dice = noise(self.seed, self.agent, 0x3095, turn);
        let pause = if unit(dice) < PAUSE_SHARE {
            1.0 + PAUSE_FACTOR * unit(dice.rotate_left(32))
        } else {
            1.0
        };
        mesh30k_types::time::round_us((usual * pause * kappa).clamp(0.0, MAX_WORK_US))
    }
}
