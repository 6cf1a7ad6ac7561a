//! Submission of a proposed block to Raft, with retries.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_consensus::raft::{Group, ProposeError, RaftConfig};
use openraft::type_config::{AsyncRuntime, TypeConfigExt};

use super::app::SharedCore;

/// Timeout for one Raft proposal. The block may still be committed after it.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before the same block is proposed again.
const ORDER_PAUSE: Duration = Duration::from_millis(100);

/// Proposes a block to Raft and retries until it is committed or this validator is no longer the
/// leader of `term`.
///
/// Every retry must use the same block: signing another block for this height and term would be
/// equivocation, even if Raft reported that the first proposal failed. If the block is committed
/// twice, the second entry is a no-op.
pub async fn order<RT: AsyncRuntime>(
    group: Group<RT>,
    shared: Arc<SharedCore>,
    block: Bytes,
    term: u64,
) {
    loop {
        match RaftConfig::<RT>::timeout(ORDER_TIMEOUT, group.propose(block.clone())).await {
            Ok(Ok(_) | Err(ProposeError::Stopped)) => break,
            Ok(Err(error)) => tracing::debug!(%error, "block proposal failed"),
            Err(_) => tracing::debug!("block proposal timed out"),
        }

        if !group.is_leader() || group.term() != term {
            break;
        }
        RaftConfig::<RT>::sleep(ORDER_PAUSE).await;
    }

    shared.wake();
}
