//! The query of a long poll.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum duration of a long poll.
const WAIT_MS_MAX: u64 = 60_000;

/// The `wait_ms` long-poll parameter.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Wait {
    /// Time to wait for the result, in milliseconds. Capped at one minute.
    #[serde(default)]
    pub wait_ms: u64,
}

impl Wait {
    /// Returns the wait time, capped at one minute.
    pub fn duration(&self) -> Duration {
        Duration::from_millis(self.wait_ms.min(WAIT_MS_MAX))
    }
}
