//! Resource detection, and the policy that decides how much of a machine other nodes may use.
//!
//! A node often runs on a machine that its owner also works on. Other nodes' jobs must get only
//! what the owner allows, and must give way when the machine is busy, hot or on battery.
//!
//! ```text
//! sensors --readings--> policy --offer--> the task service
//!                         ^
//!            the owner's limits, from the configuration
//! ```
//!
//! [`Monitor`] reads the sensors when its caller asks, and owns no thread or timer.
//!
//! [`grid`] polls the feeds that describe the machine's surroundings: the carbon intensity of its
//! power grid, and disaster alerts.
//!
//! # Invariants
//! - The offer never exceeds the owner's limits.
//! - A machine that is only busy offers at least one slot, so load alone never makes it refuse all
//!   jobs.
//! - The node's jobs are never counted as the owner's load. They inherit the node's niceness, which
//!   the load leaves out.
//! - A value that the system does not report restricts nothing. Load, battery and GPUs are read
//!   only on Linux.
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod allocation;
pub mod grid;
mod monitor;
mod policy;
mod sensors;

pub use monitor::Monitor;
