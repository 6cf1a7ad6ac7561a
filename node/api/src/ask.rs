//! `/v1/ask`: one question to the council or to one model. It is the only part of the gateway that
//! a dashboard login may use.

use mesh30k_ledger::types::Uftns;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::sources::{Source, Sources, TextPiece};

/// Request body of `POST /v1/ask`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ModelQuestion")]
pub struct AskRequest {
    pub question: String,
    /// `council`, or another `model` of the gateway. On a public network, a single model needs its
    /// `@ACCOUNT`.
    pub model: String,
    /// The limit on the token price of all calls together, at most 10 FTNS. The node's account
    /// pays.
    pub max_cost_uftns: Uftns,
}

/// The data of an event of `POST /v1/ask`. The stream is that of a chat completion with the option
/// `mesh30k.progress`.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum AskEvent {
    /// The event `progress`: a call of the council has started or ended.
    Progress(Box<Source>),
    /// The event `reply`: the whole answer.
    Reply {
        choices: Vec<Value>,
        mesh30k: ReplyNotes,
    },
    /// The event `text`.
    Text(TextPiece),
    /// The last event of a stream that has failed.
    Failure { error: Value },
}

/// The `mesh30k` object of a reply. It also has the fields of a `ModelBill`, with the sums of all
/// calls.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ReplyNotes {
    /// Absent unless a council has answered.
    pub council: Option<Sources>,
}
