//! `/v1/escrows`: money set aside for a task, with what hangs on it.

use mesh30k_ledger::features::escrow::Escrow;
use mesh30k_ledger::features::market::OrderRecord;
use mesh30k_ledger::features::purpose::PurposeRecord;
use mesh30k_ledger::features::quota::QuotaDraw;
use mesh30k_ledger::types::{AccountId, AgentId, EscrowId, NodeId, TimeMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::claims::ClaimRow;

/// `GET /v1/escrows/{id}`: an escrow with what hangs on it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct EscrowAnswer {
    pub id: EscrowId,
    /// Where its money is.
    pub escrow: Escrow,
    /// Block time of the last final block.
    pub time: TimeMs,
    /// What was ordered, if it is an order's.
    pub order: Option<OrderRecord>,
    /// Who alone is paid from it, if it is an order's or an auction's.
    pub payee: Option<PayeeRow>,
    /// What its task is for, if that was declared.
    pub purpose: Option<PurposeRecord>,
    /// What an emergency took for it.
    pub draw: Option<QuotaDraw>,
    /// Claims on its parts, in order of part.
    pub claims: Vec<ClaimRow>,
}

/// Who alone is paid from an escrow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PayeeRow {
    /// Whose work it is.
    pub account: AccountId,
    /// The node of that account, if it has one.
    pub node: Option<NodeId>,
    /// An agent of the node that can do the work: the one that was ordered, or else the first.
    pub agent: Option<AgentId>,
}
