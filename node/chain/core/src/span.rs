//! The tracing spans of blocks and transactions.

use mesh30k_ledger::types::{BlockId, Height, TxId};
use tracing::Span;

/// Returns a span that adds `height` and `block_id` to log lines. The span has error level so that
/// no log filter drops it.
pub fn block_span(height: Height, block: BlockId) -> Span {
    tracing::error_span!("block", height = height.0, block_id = %block)
}

/// Returns a span that adds a transaction's id to debug log lines.
pub fn transaction_span(id: TxId) -> Span {
    tracing::debug_span!("transaction", %id)
}
