//! Delays a member's start until it has the blocks that it has missed.
//!
//! Otherwise it would resume its jobs despite a freeze, and serve machines that were removed in the
//! meantime. The wait is bounded, because a member must also work while the others are away.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mesh30k_chain::{FinalBlockTip, LedgerHandle};
use mesh30k_ledger::types::{Height, NodeId};
use mesh30k_p2p::{Control, PeerId, RequestError};
use mesh30k_runtime::request::call;
use mesh30k_runtime::shared_tick;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::wire::{Check, Membership};

/// A member whose dials fail for this long counts as offline.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer timeout for a member whose dial is still pending. Connecting takes about five round
/// trips.
const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
/// Bounds the delay that a connected member can cause by not answering.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Number of answers to wait for. With two, a removed machine cannot hide its removal by answering
/// first.
const ANSWERS_WANTED: usize = 2;
/// Maximum wait for the fork choice, if a member reports a branch that is not verified yet.
const FORK_CHOICE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The wait ends if no block arrives for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait for the missing blocks, because a member could report a false height.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits until this node has the final blocks of the members that it can reach. Does nothing on a
/// public network.
pub async fn catch_up(ledger: &LedgerHandle, control: &Control) {
    let can_store_blocks = ledger.halt_state().reason().is_none() && !ledger.disk().is_read_only();
    if !control.is_membership_closed() || !can_store_blocks {
        return;
    }
    let Some(target) = height_of_others(ledger, control).await else {
        return;
    };
    if timeout(
        CATCH_UP_TIMEOUT,
        wait_for_height(ledger.reader().finals(), target),
    )
    .await
        != Ok(true)
    {
        tracing::warn!(%target, "starting before this node has caught up; it may not know of a \
            freeze or a removal");
    }
}

/// Returns the greatest height that another member on this branch reports, or `None` if none
/// answers.
async fn height_of_others(ledger: &LedgerHandle, control: &Control) -> Option<Height> {
    let mut checks = FuturesUnordered::new();
    for node in ledger
        .reader()
        .roster()
        .nodes
        .values()
        .filter(|node| node.peer != control.local_peer_id())
    {
        checks.push(height_of(ledger, control, node.record.id, node.peer));
    }
    let mut heights = Vec::new();
    while heights.len() < ANSWERS_WANTED
        && let Some(height) = checks.next().await
    {
        heights.extend(height);
    }
    heights.into_iter().max()
}

/// Returns the height of a member if this node follows its branch. Waits for that decision if the
/// branch is new.
async fn height_of(
    ledger: &LedgerHandle,
    control: &Control,
    node: NodeId,
    peer: PeerId,
) -> Option<Height> {
    let answer = first_answer(
        || call(control, peer, Check),
        || control.is_connected(&peer),
    )
    .await;
    let Some(Membership::Member { height, branch, .. }) = answer else {
        return None;
    };

    let own = ledger.trust().branch();
    let decided = async {
        while own.id() != branch && !own.is_ahead_of(branch) && !own.has_forked(node) {
            shared_tick::sleep(POLL_INTERVAL).await;
        }
    };
    if timeout(FORK_CHOICE_TIMEOUT, decided).await.is_err() {
        tracing::warn!(%node, "starting before this node has verified the recovery that a member \
            follows");
    }
    (own.id() == branch).then_some(height)
}

/// Repeats a request until the member answers or counts as away.
///
/// A single failure is not conclusive: both nodes dial at start-up, and closing the duplicate
/// connection fails the requests on it.
async fn first_answer<F>(
    send: impl Fn() -> F,
    is_connected: impl Fn() -> bool,
) -> Option<Membership>
where
    F: Future<Output = Result<Membership, RequestError>>,
{
    let started = Instant::now();
    let answer = async {
        loop {
            let give_up_after = match send().await {
                Ok(membership) => return Some(membership),
                Err(_) if is_connected() => CHECK_TIMEOUT,
                Err(RequestError::Timeout { .. }) => DIAL_TIMEOUT,
                Err(_) => CONNECT_TIMEOUT,
            };
            if started.elapsed() >= give_up_after {
                return None;
            }
            sleep(CHECK_RETRY_PAUSE).await;
        }
    };
    timeout(CHECK_TIMEOUT, answer).await.ok()?
}

/// Returns whether the ledger reaches `target` without stalling.
async fn wait_for_height(mut finals: watch::Receiver<FinalBlockTip>, target: Height) -> bool {
    while finals.borrow_and_update().height < target {
        if !matches!(timeout(STALL_TIMEOUT, finals.changed()).await, Ok(Ok(()))) {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::FutureExt as _;
    use mesh30k_ledger::types::Hash;

    use super::*;

    /// Returns whether a member that is not connected yet answers, if its first requests fail.
    async fn answers_after(failures: usize) -> bool {
        let attempts = Cell::new(0);
        let send = || async {
            if attempts.replace(attempts.get() + 1) < failures {
                return Err(RequestError::Lost);
            }
            Ok(Membership::Unknown { branch: Hash::ZERO })
        };
        first_answer(send, || false).await.is_some()
    }

    #[tokio::test]
    async fn failed_check_is_repeated_until_the_member_counts_as_away() {
        assert!(answers_after(1).await);
        assert!(!answers_after(usize::MAX).await);
    }

    #[tokio::test]
    async fn start_waits_for_the_last_missed_block() {
        let finals = watch::Sender::new(FinalBlockTip::default());
        let mut reached = std::pin::pin!(wait_for_height(finals.subscribe(), Height(2)));
        for (height, outcome) in [(1, None), (2, Some(true))] {
            finals.send_modify(|tip| tip.height = Height(height));
            assert_eq!(reached.as_mut().now_or_never(), outcome);
        }
    }
}
