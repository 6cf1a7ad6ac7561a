//! The failure detector's loop.
//!
//! Once a second it evaluates the sectors that this node coordinates, probes suspected hosts as
//! SWIM does, and publishes the result through [`crate::health::HealthHandle`].

mod bonds;
mod follower;
mod probe;
mod service;

pub(crate) use probe::witness;
pub use service::start;
