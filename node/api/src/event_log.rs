//! `GET /v1/event-log`: the node's event log of state changes and their reasons.

use mesh30k_ledger::types::TimeMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The category of a state change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    Failure,
    Breaker,
    Mode,
    Conflict,
    Quarantine,
    Heal,
    Freeze,
    Member,
    Validator,
    Calibration,
}

impl ChangeKind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Failure => "failure",
            Self::Breaker => "breaker",
            Self::Mode => "mode",
            Self::Conflict => "conflict",
            Self::Quarantine => "quarantine",
            Self::Heal => "heal",
            Self::Freeze => "freeze",
            Self::Member => "member",
            Self::Validator => "validator",
            Self::Calibration => "calibration",
        }
    }
}

/// A state change as seen by the queried node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Change {
    /// Sequence number, starting at 1 when the node starts. The oldest entries are discarded.
    pub sequence: u64,
    pub at: TimeMs,
    pub kind: ChangeKind,
    /// The subject of the change, such as `global`, `sector:3`, `cluster:3-2`, `agent:17` or
    /// `node:5`.
    pub subject: String,
    /// The new state, such as `open` or `down`.
    pub state: String,
    pub reason: String,
    /// True if the new state is worse than the previous one.
    pub is_warning: bool,
}
