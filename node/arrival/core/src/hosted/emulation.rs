//! Extension point for running emulated agents on a real node in a local testnet.

use std::fmt::Debug;
use std::sync::Arc;

use mesh30k_ledger::types::{AgentClass, Capabilities};
use mesh30k_types::time::LocalTimeUs;

use super::{AgentEnvironment, Environment, HostedAgent};
use crate::clock::HostClock;

/// Supplies emulated agents to a node. Only local testnets have one; see `mesh30k-emulator`.
pub trait Emulator: Debug + Send + Sync {
    /// Returns the class and capabilities of each agent to register, in order.
    fn agents(&self) -> Vec<(AgentClass, Capabilities)>;

    /// Returns a disclaimer to display next to results from emulated agents.
    fn notice(&self) -> String;

    /// Returns the environment of an agent that starts at `now_us`. It must be deterministic: a
    /// query about a given instant has the same result whenever it is made.
    fn emulate(&self, now_us: i64, agent: &HostedAgent) -> Box<dyn AgentEnvironment + Send>;
}

/// The environment of a running node: `None` unless its agents are emulated. Attached agents are
/// never emulated.
pub type Emulation = Option<Arc<dyn Emulator>>;

impl Environment for Emulation {
    type AgentEnv = Box<dyn AgentEnvironment + Send>;
    const PREDICTABLE: bool = true;

    fn is_emulated(&self) -> bool {
        self.is_some()
    }

    fn agent_env(&self, now_us: i64, agent: &HostedAgent) -> Self::AgentEnv {
        match self {
            Some(emulator) if !agent.is_attached() => emulator.emulate(now_us, agent),
            _ => Box::new(InProcess),
        }
    }
}

/// The environment of an agent without emulation. It uses the host's clock, and its network delay
/// and processing time are zero.
#[derive(Debug)]
struct InProcess;

impl AgentEnvironment for InProcess {
    fn forward_us(&mut self, _at_us: i64) -> Option<i64> {
        Some(0)
    }

    fn return_us(&mut self, _at_us: i64) -> Option<i64> {
        Some(0)
    }

    fn work_us(&mut self, _at_us: i64, _kappa: f64) -> Option<i64> {
        Some(0)
    }

    fn timer_late_us(&mut self, _at_us: i64) -> i64 {
        0
    }

    fn read(&self, at_us: i64) -> LocalTimeUs {
        LocalTimeUs(at_us)
    }

    fn true_time_of(&self, local: LocalTimeUs) -> i64 {
        local.0
    }
}

impl AgentEnvironment for Box<dyn AgentEnvironment + Send> {
    fn forward_us(&mut self, at_us: i64) -> Option<i64> {
        (**self).forward_us(at_us)
    }

    fn return_us(&mut self, at_us: i64) -> Option<i64> {
        (**self).return_us(at_us)
    }

    fn work_us(&mut self, at_us: i64, kappa: f64) -> Option<i64> {
        (**self).work_us(at_us, kappa)
    }

    fn timer_late_us(&mut self, at_us: i64) -> i64 {
        (**self).timer_late_us(at_us)
    }

    fn read(&self, at_us: i64) -> LocalTimeUs {
        (**self).read(at_us)
    }

    fn host_clock(&mut self, at_us: i64) -> Option<HostClock> {
        (**self).host_clock(at_us)
    }

    fn true_time_of(&self, local: LocalTimeUs) -> i64 {
        (**self).true_time_of(local)
    }
}
