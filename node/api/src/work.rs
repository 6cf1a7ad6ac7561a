//! `/v1/work`: how an attached program takes work and answers it. Every request carries its agent's token.

use mesh30k_core::attached::{LeaseId, Offer, Usage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Answer to `POST /v1/work/next`, which is `null` when nothing came in time.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    pub lease: LeaseId,
    /// The lease is lost so long after the last beat.
    pub lease_ms: u64,
    #[serde(flatten)]
    pub offer: Offer,
}

/// `POST /v1/work/{lease}/beat`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Beat {
    /// Lines for the agent's log, which only its owner reads.
    #[serde(default)]
    pub log: String,
}

/// `POST /v1/work/{lease}/done` and `/ready`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DoneRequest {
    pub output: String,
    /// Of a language model.
    pub usage: Option<Usage>,
}

/// Answer to `POST /v1/work/{lease}/ready`: it comes shortly before T, and at once for work that has no T.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ReadyAnswer {
    /// When to act, by the machine's clock.
    pub at_us: i64,
}

/// `POST /v1/work/{lease}/fail`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FailRequest {
    /// Whoever asked for the work reads it.
    pub reason: String,
    /// Whether another agent may fare better.
    #[serde(default)]
    pub retry: bool,
}

/// An answer with nothing to say: `{}`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Accepted {}
