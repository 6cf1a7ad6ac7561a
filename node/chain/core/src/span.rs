//! The tracing span around the execution and commit of a block.

use mesh30k_ledger::types::{BlockId, Height};
use tracing::Span;

/// Returns a span that adds `height` and `block_id` to log lines. The span has error level so that no log filter drops
/// it.
#[must_use]
pub fn block_span(height: Height, block: BlockId) -> Span {
    tracing::error_span!("block", height = height.0, block_id = %block)
}
