//! `/v1/work`: how an attached program takes work and answers it. Every request carries its agent's token.

use mesh30k_core::attached::{LeaseId, Offer, Usage};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Bytes of an agent's state, at most.
pub const STATE_BYTES_MAX: usize = 1 << 20;

/// Answer to `POST /v1/work/next`, which is `null` when nothing came in time.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    pub lease: LeaseId,
    /// The lease is lost so long after the last beat.
    pub lease_ms: u64,
    /// What the agent handed in last; empty at first.
    pub state: String,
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

/// `POST /v1/work/{lease}/state`; answered once it is on disk.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StateRequest {
    pub state: String,
}

/// `POST /v1/work/supervise`, twice a second, from whatever starts a resident program.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SuperviseRequest {
    /// How the program ended, once it is dead: its work goes elsewhere at once.
    pub ended: Option<String>,
}

/// What the node sees of a resident program.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SuperviseAnswer {
    /// Whether it has asked for work.
    pub has_started: bool,
    /// It hangs, or an operator heals it: end it, and start it anew.
    pub restart: bool,
}

/// An answer with nothing to say: `{}`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Accepted {}
