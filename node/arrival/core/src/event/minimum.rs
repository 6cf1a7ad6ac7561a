//! Timing of an event's minimum: the orchestrator cancels the event if too few agents are ready.
//!
//! The counts travel three hops up the tree, and the cancellation travels three hops down before
//! hosts tell their programs to go. If the event names its orchestrator, programs wait for its
//! [`super::Decision::Go`], so a failure keeps them from acting. This is not an atomic commit: the
//! decision may reach only some hosts. Other agents act unless a cancellation reaches them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The orchestrator checks the minimum this long before the target time. This allows for three hops
/// of 150 ms before hosts say go, which they do 300 ms before the target time.
pub const MINIMUM_CHECK_US: i64 = 800_000;
/// An agent must be ready this long before the target time to count towards a minimum. A plan adds
/// this to the lead time and to [`super::Event::prepare_ms`]. It allows for three hops of 150 ms,
/// with batching, before the check.
pub const MINIMUM_LEAD_US: i64 = MINIMUM_CHECK_US + 600_000;

/// The counts for which the orchestrator cancelled an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "EventShortfall")]
pub struct Shortfall {
    /// Number of agents that were known to be ready at the check.
    pub ready: u32,
    /// Number of agents that the event requires.
    pub minimum: u32,
}
