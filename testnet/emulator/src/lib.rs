//! Emulated agents for local testnets and the simulator.
//!
//! On one machine, messages arrive without delay and all clocks agree, so a test would not exercise
//! arrival synchronisation. This crate gives each emulated agent:
//!
//! - network delays replayed from real measurements ([`Replay`], [`ReplayedLink`]; the sources are
//!   in `data/README.md`),
//! - a clock with an offset and a drift ([`VirtualClock`], [`HostClockModel`]),
//! - random processing times ([`ProcessingModel`]).
//!
//! All values derive from a seed, so runs are reproducible. Crates in `node/` use this crate only
//! in their tests. The binary passes a [`ReplayEmulator`] to a node only if the node's
//! configuration sets `agents.replay`.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod emulator;
mod environment;
mod host_clock;
mod link;
mod processing;
mod random;
mod replay;
mod virtual_clock;

pub use emulator::ReplayEmulator;
pub use environment::{Replayed, ReplayedEnvironment};
pub use host_clock::HostClockModel;
pub use link::{ReplayedLink, SLICE_US};
pub use processing::ProcessingModel;
pub use random::{normal, unit};
pub use replay::{
    DelaySeries, Replay, ReplayError, ReplaySource, generate_from_mean, generate_from_quantiles,
};
pub use virtual_clock::VirtualClock;
