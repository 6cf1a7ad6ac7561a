//! `GET /v1/journal`: what changed its state, and why.

use mesh30k_ledger::types::TimeMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a change is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    Failure,
    Breaker,
    Mode,
    Conflict,
    Quarantine,
    Heal,
}

impl ChangeKind {
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Breaker => "breaker",
            Self::Mode => "mode",
            Self::Conflict => "conflict",
            Self::Quarantine => "quarantine",
            Self::Heal => "heal",
        }
    }
}

/// One change of state, as the node that is asked saw it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// Counts from 1 since the node started; the oldest are forgotten.
    pub sequence: u64,
    pub at: TimeMs,
    pub kind: ChangeKind,
    /// What changed: `global`, `sector:3`, `cluster:3-2`, `agent:17`, `node:5`.
    pub subject: String,
    /// What it is now, such as `open` or `down`.
    pub state: String,
    pub reason: String,
    /// Whether it is for the worse.
    pub is_warning: bool,
}
