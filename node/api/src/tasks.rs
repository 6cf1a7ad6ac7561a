//! `/v1/tasks`: the tasks that this node runs for its clients.
//!
//! | route | request | response |
//! |---|---|---|
//! | `POST /v1/tasks` | [`TaskSpec`] | [`TaskStatus`] |
//! | `GET /v1/tasks` | | [`TaskStatus`] of each task and model call, newest first |
//! | `GET /v1/tasks/{id}?after=VERSION&wait_ms=MS` | | [`TaskStatus`], once its version exceeds `after` |
//! | `GET /v1/tasks/{id}/parts` | | one [`PartRow`] per part |
//! | `GET /v1/tasks/{id}/parts/{part}/output?wait_ms=MS` | | the output archive as bytes, or 204 if there is none yet |
//! | `GET /v1/tasks/{id}/timeline` | | [`TimelineEntry`] list, oldest first |
//! | `POST /v1/tasks/{id}/cancel` | | [`TaskStatus`], once the money is refunded or after 20 s |
//! | `POST /v1/tasks/{id}/retry` | [`RetryRequest`] | [`TaskStatus`] |
//! | `POST /v1/tasks/{id}/prove` | | one [`ProofRow`] per host that signed a false receipt |
//! | `GET /v1/quotes` | | [`QuotesAnswer`] |
//!
//! Every request needs a token. Only the owner token can submit, retry, prove and get quotes. A spending token submits
//! tasks through [`crate::calls`], and can read and cancel only those. An id may be abbreviated to a unique prefix.
//!
//! A model call or a damaged task has only a status. Its parts and its timeline are empty, and the other routes answer 409.

use mesh30k_ledger::features::carbon::{Intensity, Location};
use mesh30k_ledger::features::escrow::Mandate;
use mesh30k_ledger::types::{NodeId, TxId, Uftns};
pub use mesh30k_tasks_core::spec::{
    AgentQuery, MAX_COST_DEFAULT, PARTS_MAX, PartSpec, Prefer, Program, TaskOptions, TaskSpec, Verify, WasmProgram,
};
pub use mesh30k_tasks_core::status::{
    Bill, ModelCallStatus, PartResult, PartRun, Stage, TaskState, TaskStatus, TimelineEntry,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One row of `GET /v1/tasks/{id}/parts`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PartRow {
    /// The part's index, from 0.
    pub part: u32,
    pub name: String,
    pub result: Option<PartResult>,
}

/// Request body of `POST /v1/tasks/{id}/retry`, which runs the unfinished parts of a failed or cancelled task.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RetryRequest {
    /// A new spending limit for the whole task.
    pub max_cost_uftns: Option<Uftns>,
    /// A new mandate, if the first one has expired or is too small.
    pub mandate: Option<Mandate>,
}

/// One row of the response to `POST /v1/tasks/{id}/prove`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProofRow {
    pub host: NodeId,
    /// The index of the part with the false receipt.
    pub part: u32,
    /// The transaction that proved the receipt false, or `None` if the proof failed.
    pub transaction: Option<TxId>,
    /// The ledger's outcome, or the reason why the proof failed.
    pub outcome: String,
}

/// Response to `GET /v1/quotes`: what up to 32 hosts currently ask for sandboxed jobs.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuotesAnswer {
    /// The voted reference price of 10^9 fuel.
    pub reference_rate_uftns: Uftns,
    /// The quotes, cheapest first.
    pub quotes: Vec<QuoteRow>,
    /// Why the other hosts that were asked gave no quote.
    pub unavailable: Vec<String>,
}

/// One host's quote and load, and what the ledger knows about the host.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct QuoteRow {
    pub host: NodeId,
    /// The price of 10^9 fuel. It rises with the load.
    pub rate_uftns: Uftns,
    /// Number of jobs that the host runs at the same time.
    pub slots: u32,
    /// Number of jobs that are running or waiting.
    pub queued: u32,
    /// The stake that the host loses for a false receipt.
    pub bond_uftns: Uftns,
    pub location: Location,
    /// The intensity of the host's grid, before its renewable share.
    pub intensity: Intensity,
    /// The host's attested renewable share, in ppm.
    pub renewable_ppm: u32,
}
