//! The emulated network, clock and workload of a hosted agent.

use std::sync::Arc;

use mesh30k_arrival_core::clock::HostClock;
use mesh30k_arrival_core::hosted::{AgentEnvironment, Environment, HostedAgent};
use mesh30k_types::time::LocalTimeUs;

use crate::{HostClockModel, ProcessingModel, Replay, ReplayedLink, VirtualClock};

/// The environment of local testnet agents: replayed round-trip times, with random clocks and
/// processing times. Timers are real.
#[derive(Clone, Debug)]
pub struct ReplayedEnvironment {
    seed: u64,
    replay: Arc<Replay>,
}

impl ReplayedEnvironment {
    /// Creates an environment in which all random values derive from `seed`.
    pub const fn new(seed: u64, replay: Arc<Replay>) -> Self {
        Self { seed, replay }
    }
}

impl Environment for ReplayedEnvironment {
    type AgentEnv = Replayed;
    const PREDICTABLE: bool = true;

    fn agent_env(&self, now_us: i64, agent: &HostedAgent) -> Replayed {
        let id = agent.agent.0;
        Replayed {
            link: ReplayedLink::seeded(&self.replay, self.seed, id, agent.class),
            clock: VirtualClock::seeded(self.seed, id, now_us),
            service: HostClockModel::seeded(self.seed, id, agent.class),
            work: ProcessingModel::seeded(self.seed, id, agent.class),
            works: 0,
        }
    }
}

/// The environment of one agent in a [`ReplayedEnvironment`].
#[derive(Clone, Debug)]
pub struct Replayed {
    link: ReplayedLink,
    clock: VirtualClock,
    service: HostClockModel,
    work: ProcessingModel,
    works: u64,
}

impl AgentEnvironment for Replayed {
    fn forward_us(&mut self, at_us: i64) -> Option<i64> {
        Some(self.link.forward_us(at_us))
    }

    fn return_us(&mut self, at_us: i64) -> Option<i64> {
        Some(self.link.return_us(at_us))
    }

    fn work_us(&mut self, _at_us: i64, kappa: f64) -> Option<i64> {
        self.works = self.works.wrapping_add(1);
        Some(self.work.draw_us(self.works, kappa))
    }

    fn timer_late_us(&mut self, _at_us: i64) -> i64 {
        0
    }

    fn read(&self, at_us: i64) -> LocalTimeUs {
        self.clock.read(at_us)
    }

    fn host_clock(&mut self, at_us: i64) -> Option<HostClock> {
        self.service.state(self.clock.true_offset_us(at_us))
    }

    fn true_time_of(&self, local: LocalTimeUs) -> i64 {
        self.clock.true_time_of(local)
    }
}
