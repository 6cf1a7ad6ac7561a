//! The simulated environment of a hosted agent: its network path, clock and processing time. The
//! protocol's state machines must not read it.

use std::fmt::Debug;

use mesh30k_types::time::LocalTimeUs;

use super::agents::HostedAgent;
use crate::clock::HostClock;

/// The ground truth of one agent's environment. All times are true time, in microseconds.
pub trait AgentEnvironment: Debug {
    /// Returns the delay of a message sent to the agent at `at_us`, or `None` if it is lost.
    fn forward_us(&mut self, at_us: i64) -> Option<i64>;
    /// Returns the delay of an answer sent by the agent at `at_us`, or `None` if it is lost.
    fn return_us(&mut self, at_us: i64) -> Option<i64>;
    /// Returns the duration of work started at `at_us` with cost factor `kappa`, or `None` if it
    /// never finishes.
    fn work_us(&mut self, at_us: i64, kappa: f64) -> Option<i64>;
    /// Returns how late a timer set for `at_us` fires.
    fn timer_late_us(&mut self, at_us: i64) -> i64;
    /// Returns the reading of the agent's clock at `at_us`.
    fn read(&self, at_us: i64) -> LocalTimeUs;
    /// Returns the clock offset reported by the agent's time service, or `None` if it has no such
    /// service.
    fn host_clock(&mut self, _at_us: i64) -> Option<HostClock> {
        None
    }
    /// Returns the first true time, to within a microsecond, at which the agent's clock reads
    /// `local` or later.
    fn true_time_of(&self, local: LocalTimeUs) -> i64;
}

/// A factory for the environments of a host's agents.
pub trait Environment: Debug {
    /// The per-agent environment.
    type AgentEnv: AgentEnvironment;
    /// Whether future delays and clock readings can be queried in advance. If so, the host computes
    /// a probe's answer on receipt and need not wake for each step.
    const PREDICTABLE: bool = false;

    /// Returns whether the agents that are not attached are emulated. If not, they never take part
    /// in an action.
    fn is_emulated(&self) -> bool {
        true
    }

    /// Creates the environment of an agent that starts at `now_us`.
    fn agent_env(&self, now_us: i64, agent: &HostedAgent) -> Self::AgentEnv;
}
