//! Query parameters of `/v1/runs`. The other types of plans are in [`mesh30k_plans_core::api`].

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Query parameters of `GET /v1/runs/{id}`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunChangeParams {
    /// Wait until the run's version is higher than this. Without it, the request does not wait.
    pub after: Option<u64>,
    /// Time to wait for a change, in milliseconds. Capped at one minute.
    #[serde(default)]
    pub wait_ms: u64,
}

/// Query parameters of `GET /v1/runs/{id}/log`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AuditParams {
    /// Return only the entries with a higher number.
    #[serde(default)]
    pub after: u64,
}

/// Query parameters of `GET /v1/runs/{id}/output`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StepParams {
    /// The name of a step that is not inside a block. The default is the last step.
    pub step: Option<String>,
}
