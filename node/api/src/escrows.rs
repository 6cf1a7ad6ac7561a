//! `/v1/escrows`: funds reserved for a task, with the related records.

use mesh30k_ledger::features::escrow::Escrow;
use mesh30k_ledger::features::market::OrderRecord;
use mesh30k_ledger::features::purpose::PurposeRecord;
use mesh30k_ledger::features::quota::QuotaDraw;
use mesh30k_ledger::types::{AccountId, AgentId, EscrowId, NodeId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Response of `GET /v1/escrows/{id}`: an escrow and its related records.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EscrowAnswer {
    pub id: EscrowId,
    /// The escrow's balances and status.
    pub escrow: Escrow,
    /// Block time of the last final block.
    pub time: TimeMs,
    /// The market order, if the escrow belongs to one.
    pub order: Option<OrderRecord>,
    /// The only allowed payee, if the escrow belongs to a market order or an auction.
    pub payee: Option<PayeeRow>,
    /// The task's purpose, if one was declared.
    pub purpose: Option<PurposeRecord>,
    /// Compute quota borrowed from less urgent tasks during an emergency.
    pub draw: Option<QuotaDraw>,
}

/// The designated payee of an escrow. No other account can be paid from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PayeeRow {
    /// Account that does the work.
    pub account: AccountId,
    /// The node of that account, if it has one.
    pub node: Option<NodeId>,
    /// A suitable agent on that node. This is the agent named in the market order, or else the first capable agent.
    pub agent: Option<AgentId>,
}
