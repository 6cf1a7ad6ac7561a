//! Delay and fault models for the agents and nodes of a simulated mesh.
//!
//! Each source of delay or failure has its own module. Models are pure functions of counter-based
//! random numbers, so every strategy sees the same conditions. The delays between cities are
//! recorded. The faults follow the distributions cited in each module, but their rates and
//! magnitudes are assumptions.

mod clock;
mod clock_step;
mod cold_start;
pub(crate) mod death;
pub(crate) mod draw;
pub(crate) mod false_reports;
mod fault;
pub(crate) mod lead_stall;
pub(crate) mod loss;
pub(crate) mod mesh_time;
pub(crate) mod node_clock;
mod path;
mod pause;
mod queue;
mod slowdown;
mod spike;
mod timer;
pub(crate) mod tree_link;
pub(crate) mod wide_area;

use std::sync::Arc;

use mesh30k_arrival_core::clock::HostClock;
use mesh30k_arrival_core::hosted::{AgentEnvironment, Environment, HostedAgent};
use mesh30k_emulator::{HostClockModel, ProcessingModel, Replay, ReplayedLink};
use mesh30k_ledger::types::AgentClass;
use mesh30k_types::time::LocalTimeUs;

use self::clock::AgentClock;
use self::draw::{Draws, Label};
pub(crate) use self::fault::{Fault, FaultLog};
use self::path::Path;
use self::queue::Queue;
use crate::layout::{Layout, position};

/// The faults that affect agents.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AgentFaults {
    /// Fraction of agents that are dead at any time.
    pub(crate) dead_share: f64,
    /// Whether clocks occasionally step.
    pub(crate) clock_steps: bool,
    /// Whether cold starts and pauses occur.
    pub(crate) hiccups: bool,
    /// Time at which half of the agents slow down.
    pub(crate) slow_from_us: Option<i64>,
    /// Whether events require work.
    pub(crate) work: bool,
}

/// The source of the delays between a cluster lead and its agents.
#[derive(Clone, Debug)]
pub(crate) enum LastHops {
    /// The shortest recorded round trip between their cities, with modelled queueing, spikes and
    /// loss.
    Modelled,
    /// The recorded round trips between their cities.
    Recorded,
    /// The user's series, assigned by agent class.
    Given(Arc<Replay>),
    /// No delay. The agents are programs on their hosts, and the hosts have links of their own.
    Local,
}

/// Creates the environment of each agent.
#[derive(Clone, Debug)]
pub(crate) struct SimEnvironment {
    pub(crate) seed: u64,
    pub(crate) layout: Arc<Layout>,
    pub(crate) last_hops: LastHops,
    pub(crate) faults: AgentFaults,
    /// Whether hosts may report a time service. Real hosts do not.
    pub(crate) has_time_services: bool,
}

#[derive(Clone, Debug)]
enum LastHop {
    Model(Path, Queue),
    Replayed(ReplayedLink),
    Local,
}

/// The environment of one agent.
#[derive(Clone, Debug)]
pub(crate) struct SimAgentEnvironment {
    draws: Draws,
    class: AgentClass,
    faults: AgentFaults,
    way: LastHop,
    clock: AgentClock,
    service: Option<HostClockModel>,
    work: ProcessingModel,
    messages: u64,
    works: u64,
    timers: u64,
    fault_log: FaultLog,
}

impl Environment for SimEnvironment {
    type AgentEnv = SimAgentEnvironment;

    fn agent_env(&self, now_us: i64, agent: &HostedAgent) -> SimAgentEnvironment {
        let id = agent.agent.0;
        let draws = Draws::new(self.seed, id);
        let wide_area = self.layout.wide_area;
        let (lead, site) = self.layout.last_hop(position(agent.agent));
        let way = match &self.last_hops {
            LastHops::Modelled => {
                let floor_us = f64::from(wide_area.min_rtt_us(lead, site));
                let queue = Queue::new(draws, agent.class, floor_us);
                LastHop::Model(Path::new(draws, floor_us), queue)
            }
            LastHops::Recorded => {
                let rtts_us = wide_area.rtts_us(lead, site);
                LastHop::Replayed(ReplayedLink::new(rtts_us, self.seed, id))
            }
            LastHops::Given(replay) => {
                LastHop::Replayed(ReplayedLink::seeded(replay, self.seed, id, agent.class))
            }
            LastHops::Local => LastHop::Local,
        };

        SimAgentEnvironment {
            draws,
            class: agent.class,
            faults: self.faults,
            way,
            clock: AgentClock::new(self.seed, id, now_us, self.faults.clock_steps),
            service: self
                .has_time_services
                .then(|| HostClockModel::seeded(self.seed, id, agent.class)),
            work: ProcessingModel::seeded(self.seed, id, agent.class),
            messages: 0,
            works: 0,
            timers: 0,
            fault_log: FaultLog::default(),
        }
    }
}

impl SimAgentEnvironment {
    pub(crate) fn is_dead(&self, at_us: i64) -> bool {
        death::is_dead(self.draws, self.faults.dead_share, at_us)
    }

    /// Returns the most severe fault that affected the agent in a time range.
    pub(crate) fn fault(&self, from_us: i64, to_us: i64) -> Option<Fault> {
        self.fault_log.most_severe(from_us, to_us)
    }

    /// Returns the time of the clock's latest step.
    pub(crate) fn last_step_us(&self, at_us: i64) -> Option<i64> {
        self.clock.steps(at_us).last_us
    }

    fn way_us(&mut self, at_us: i64, forward: bool) -> i64 {
        self.messages += 1;
        let (path, queue) = match &self.way {
            LastHop::Replayed(link) => {
                return if forward {
                    link.forward_us(at_us)
                } else {
                    link.return_us(at_us)
                };
            }
            LastHop::Local => return 0,
            LastHop::Model(path, queue) => (path, queue),
        };

        let (out_us, back_us) = path.ways_us(at_us);
        let floor_us = if forward { out_us } else { back_us };
        let mut delay_us = floor_us + queue.delay_us(at_us, self.messages, forward);
        if queue.is_congested(at_us) {
            self.fault_log.note(Fault::Congestion, at_us);
        }

        if let Some(spike_us) = spike::spike_us(self.draws, self.class, self.messages) {
            self.fault_log.note(Fault::Spike, at_us);
            delay_us += spike_us;
        }

        let share = loss::share(self.class);
        if let Some(resend_us) = loss::resend_us(
            self.draws,
            Label::Loss,
            share,
            self.messages,
            out_us + back_us,
        ) {
            self.fault_log.note(Fault::Loss, at_us);
            delay_us += resend_us;
        }

        delay_us as i64
    }
}

impl AgentEnvironment for SimAgentEnvironment {
    fn forward_us(&mut self, at_us: i64) -> Option<i64> {
        let delay_us = self.way_us(at_us, true);
        let arrives_us = at_us + delay_us;
        if self.is_dead(arrives_us) {
            return None;
        }
        if !self.faults.hiccups {
            return Some(delay_us);
        }
        let rest_us = pause::rest_us(self.draws, arrives_us);
        if rest_us > 0 {
            self.fault_log.note(Fault::Pause, at_us);
        }
        Some(delay_us + rest_us)
    }

    fn return_us(&mut self, at_us: i64) -> Option<i64> {
        let delay_us = self.way_us(at_us, false);
        (!self.is_dead(at_us)).then_some(delay_us)
    }

    fn work_us(&mut self, at_us: i64, kappa: f64) -> Option<i64> {
        if !self.faults.work {
            return (!self.is_dead(at_us)).then_some(0);
        }

        self.works += 1;
        let slower = slowdown::factor(self.draws, self.faults.slow_from_us, at_us);
        let usual_us = self.work.draw_us(self.works, kappa);
        if usual_us as f64 > 2.0 * kappa * self.work.median_us() {
            self.fault_log.note(Fault::SlowWork, at_us);
        }

        let mut work_us = (usual_us as f64 * slower) as i64;
        if !self.faults.hiccups {
            return Some(work_us);
        }

        if let Some(start_us) = cold_start::start_us(self.draws, self.class, self.works) {
            self.fault_log.note(Fault::ColdStart, at_us);
            work_us += start_us as i64;
        }

        let paused_us = pause::during_us(self.draws, at_us, work_us);
        if paused_us > 0 {
            self.fault_log.note(Fault::Pause, at_us);
        }
        (!self.is_dead(at_us + work_us)).then_some(work_us + paused_us)
    }

    fn timer_late_us(&mut self, at_us: i64) -> i64 {
        self.timers += 1;
        let late_us = timer::late_us(self.draws, self.timers);
        if !self.faults.hiccups {
            return late_us;
        }
        let rest_us = pause::rest_us(self.draws, at_us + late_us);
        if rest_us > 0 {
            self.fault_log.note(Fault::Pause, at_us);
        }
        late_us + rest_us
    }

    fn read(&self, at_us: i64) -> LocalTimeUs {
        self.clock.read(at_us)
    }

    fn host_clock(&mut self, at_us: i64) -> Option<HostClock> {
        self.service?.state(self.clock.read(at_us).0 - at_us)
    }

    fn true_time_of(&self, local: LocalTimeUs) -> i64 {
        self.clock.true_time_of(local)
    }
}
