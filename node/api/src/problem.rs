//! What every path answers when it refuses.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// RFC 9457 problem details, the body of every error.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// The kind of problem: a stable path, at which the node explains it.
    #[serde(rename = "type")]
    pub kind: String,
    /// One line for people.
    pub title: String,
    /// HTTP status.
    pub status: u16,
    /// One sentence a person can act on.
    pub detail: String,
}

/// Kind of the problem that an event means nobody.
pub const NOBODY: &str = "/problems/nobody";

/// Kind of the problem that a token is missing.
pub const UNAUTHORIZED: &str = "/problems/unauthorized";

/// Kind of the problem of a node that starts.
pub const STARTING: &str = "/problems/starting";

/// What every path but `/healthz` answers while the node starts, with status 503.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StartingAnswer {
    /// Problem details as of every other refusal.
    #[serde(flatten)]
    pub problem: Problem,
    /// `starting`.
    pub state: String,
    /// What it does now, in words.
    pub doing: String,
    /// How long it has been starting, milliseconds.
    pub for_ms: u64,
}
