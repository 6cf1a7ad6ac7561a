//! Start barrier: an agent prepares a call, and starts it at the same instant as the task's other
//! parts.
//!
//! Times are in microseconds since the Unix epoch, on the local machine's clock.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `POST /v1/work/{lease}/ready`, which says that the call is ready and renews its
/// lease. The node sends it shortly before the start. After `null`, ask again. After status 409, do
/// not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StartWindow {
    /// When to start, in microseconds since the Unix epoch on this machine's clock.
    pub at_us: i64,
    /// A program that wakes after this time must fail the call instead of starting it.
    pub not_after_us: i64,
}

/// Request body of `POST /v1/work/{lease}/started`. Send it before the result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartReport {
    /// When the call started, in microseconds since the Unix epoch on this machine's clock.
    pub started_us: i64,
}
