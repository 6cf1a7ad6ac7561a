//! `/v1/purchases`: a node buys work from attached agents with its own account, on behalf of a client whose token
//! allows spending.

use mesh30k_ledger::types::{AccountId, AgentId, Hash, TxId, Uftns};
use mesh30k_tasks_core::attached::Usage;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::skill::Skill;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Request body of `POST /v1/purchases`. The cheapest matching agent sets the maximum price.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PurchaseRequest {
    /// Buy only from agents with this skill.
    pub skill: Option<Skill>,
    /// Buy only from agents with this name.
    pub name: Option<AgentName>,
    pub input: String,
    /// Idempotency key. A request that repeats it returns the original purchase.
    pub request_id: Option<String>,
}

/// Response to `POST /v1/purchases` and `GET /v1/purchases/{id}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PurchaseRow {
    pub id: Hash,
    #[serde(flatten)]
    pub state: PurchaseState,
}

/// The state of a purchase.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "state", rename_all = "lowercase")]
pub enum PurchaseState {
    Working,
    Done(Delivery),
    Failed { reason: String },
}

/// The result of a completed and paid purchase.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Delivery {
    pub output: String,
    /// Token usage, as reported by the model.
    pub usage: Option<Usage>,
    pub bill: Bill,
}

/// The cost of a purchase.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Bill {
    pub agent: AgentId,
    /// Total of the price, carbon charge and fees.
    pub cost_uftns: Uftns,
    pub energy_mj: u64,
    /// Description of how the energy was measured.
    pub energy_method: String,
    pub carbon_ug: u64,
    /// Id of the payment transaction.
    pub payment: TxId,
}

/// Response to `GET /v1/purchases/budget`: a token's spending budget.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BudgetAnswer {
    /// The node's account, which pays for purchases.
    pub account: AccountId,
    pub balance_uftns: Uftns,
    pub limit_uftns: Uftns,
    /// Amount spent, including the maximum cost of purchases in progress.
    pub spent_uftns: Uftns,
}
