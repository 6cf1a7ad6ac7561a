//! Agent clock model: the offset and skew of a `VirtualClock`, plus slow thermal wander and clock
//! steps.

use mesh30k_emulator::VirtualClock;
use mesh30k_types::time::LocalTimeUs;

use super::clock_step::{Steps, steps_until};
use super::draw::{Draws, Label};

/// Maximum amplitude of the wander.
const WANDER_US: f64 = 250.0;
const SHORTEST_PERIOD_US: f64 = 1_200e6;

#[derive(Clone, Copy, Debug)]
pub(crate) struct AgentClock {
    clock: VirtualClock,
    draws: Draws,
    start_us: i64,
    has_steps: bool,
    wander_us: f64,
    period_us: f64,
}

impl AgentClock {
    pub(crate) fn new(seed: u64, agent: u64, start_us: i64, has_steps: bool) -> Self {
        let draws = Draws::new(seed, agent);
        Self {
            clock: VirtualClock::seeded(seed, agent, start_us),
            draws,
            start_us,
            has_steps,
            wander_us: WANDER_US * draws.unit(Label::NodeClock, 1),
            period_us: SHORTEST_PERIOD_US * (1.0 + 2.0 * draws.unit(Label::NodeClock, 2)),
        }
    }

    pub(crate) fn read(&self, at_us: i64) -> LocalTimeUs {
        self.clock.read(at_us).plus_us(self.shift_us(at_us))
    }

    /// Returns the true time at which the clock first reads `local`. The result may be off by 1 or
    /// 2 us, because wander and steps are evaluated at an approximate time.
    pub(crate) fn true_time_of(&self, local: LocalTimeUs) -> i64 {
        let rough_us = self.clock.true_time_of(local);
        self.clock
            .true_time_of(local.minus_us(self.shift_us(rough_us)))
    }

    /// Returns the clock steps between the agent's start and `at_us`.
    pub(crate) fn steps(&self, at_us: i64) -> Steps {
        if self.has_steps {
            steps_until(self.draws, self.start_us, at_us)
        } else {
            Steps::default()
        }
    }

    fn shift_us(&self, at_us: i64) -> i64 {
        let phase = (at_us - self.start_us) as f64 / self.period_us * std::f64::consts::TAU;
        (self.wander_us * phase.sin()) as i64 + self.steps(at_us).sum_us
    }
}
