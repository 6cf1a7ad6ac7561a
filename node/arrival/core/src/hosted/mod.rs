//! Hosted agents: agents that run inside a node, optionally with emulated network delays and
//! clocks. Sans-IO.
//!
//! On a single test machine, all agents would share one clock and have no network delay, so a test
//! would not exercise clock or latency estimation. A testnet can therefore give each agent a
//! realistic environment.
//!
//! # Main types
//!
//! - [`HostedAgents`] runs all agents of one host. It takes messages from cluster leads and returns
//!   [`HostedAction`]s.
//! - [`Subscribers`] delivers actions to attached programs. Their reports advance the same slots
//!   that timers advance for emulated agents.
//! - [`Environment`] supplies each agent's network path, clock and processing time.
//! - [`Emulator`] lets `mesh30k-emulator` supply emulated environments on a local testnet.
//!
//! # Invariant
//!
//! The protocol observes an agent only through its messages and clock readings. Only the test
//! harness reads the ground truth ([`HarnessRecord`]).

mod ack_spread;
mod agents;
mod counters;
mod due;
mod emulation;
mod environment;
mod noise;
mod rate_limit;
mod releases;
mod report;
mod rounds;
mod subscribers;

pub use agents::{HostedAgent, HostedAgents, PauseChange};
pub use counters::HostedCounters;
pub use due::{HarnessRecord, HostedAction, MAX_DUE};
pub use emulation::{Emulation, Emulator};
pub use environment::{AgentEnvironment, Environment};
pub use noise::noise;
pub use report::{Report, ReportState};
pub use subscribers::{
    AttachedAgents, Handler, HostTime, Instruction, LATE_MAX_US, Progress, SessionId,
    SessionNotice, Subscribers, TooManySessions,
};
