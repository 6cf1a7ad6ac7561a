//! `/v1/purchases`: work of attached agents that a node buys from its own account, for whoever has a token that may spend.

use mesh30k_core::attached::{AgentName, Skill, Usage};
use mesh30k_ledger::types::{AccountId, AgentId, Hash, TxId, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// `POST /v1/purchases`. The cheapest agent that is as wanted sets the most that is paid.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PurchaseRequest {
    /// Only from agents with this skill.
    pub skill: Option<Skill>,
    /// Only from agents of this name.
    pub name: Option<AgentName>,
    pub input: String,
    /// An idempotency key: a request that repeats it is answered with the first one's purchase.
    pub request_id: Option<String>,
}

/// Answer to `POST /v1/purchases` and `GET /v1/purchases/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PurchaseRow {
    pub id: Hash,
    #[serde(flatten)]
    pub state: PurchaseState,
}

/// How far a purchase has come.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum PurchaseState {
    Working,
    Done(Delivery),
    Failed { reason: String },
}

/// Work that was done and paid.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Delivery {
    pub output: String,
    /// Tokens, as a model counted them.
    pub usage: Option<Usage>,
    pub bill: Bill,
}

/// What a purchase cost.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Bill {
    pub agent: AgentId,
    /// Price, carbon charge and fees.
    pub cost_uftns: Uftns,
    pub energy_mj: u64,
    /// How that was measured, in words.
    pub energy_method: String,
    pub carbon_ug: u64,
    /// The transaction that paid.
    pub payment: TxId,
}

/// `GET /v1/purchases/budget`: what a token can still buy with.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BudgetAnswer {
    /// The node's own, which pays.
    pub account: AccountId,
    pub balance_uftns: Uftns,
    pub limit_uftns: Uftns,
    /// With the most that purchases under way can cost.
    pub spent_uftns: Uftns,
}
