//! The hub's side of long polling for blocks. It reads and encodes each answer once, however many
//! nodes wait for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mesh30k_chain_core::LONG_POLL_MS;
use mesh30k_ledger::types::Height;
use mesh30k_p2p::{AddressPrefix, PeerId};
use mesh30k_runtime::fair_queue::FairQueue;
use mesh30k_runtime::request::Request as _;
use mesh30k_runtime::supervise;
use tokio::sync::{Mutex, Semaphore};

use super::snapshot_server::PendingRequest;
use crate::handle::LedgerHandle;
use crate::wire::{Blocks, NextBlocks, Pruned, SyncRequest};

/// A poll that is at most this many blocks behind is answered from the shared cache. Also the
/// capacity of that cache.
const RECENT_BLOCKS: u64 = 8;
/// First-come budget for the large answers that are being sent, in bytes. One address prefix may
/// use all of it, because a lab or a local test network has many honest nodes. The network also
/// charges each copy to a budget that all lanes share.
const OPEN_BYTES_MAX: usize = 24 << 20;
/// Additional fair-share budget, in bytes. It is needed because the slow readers of one address
/// prefix can use up [`OPEN_BYTES_MAX`].
const FAIR_BYTES_MAX: u32 = 24 << 20;
/// One address prefix's share of [`FAIR_BYTES_MAX`]. A larger answer is sent alone.
const PREFIX_BYTES_MAX: u32 = 2 << 20;
/// An answer of up to this many bytes is sent at once, so that slow readers of a large block cannot
/// delay it.
const SMALL_ANSWER_BYTES: usize = 16 << 10;
/// Maximum time that a large answer waits for send budget. Together with [`LONG_POLL_MS`], it is
/// below the requester's timeout.
const TURN_WAIT: Duration = Duration::from_millis(1_500);

/// Returns a body that holds `permit` until the network has sent or dropped it.
pub(super) fn with_permit(body: Bytes, permit: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Sending {
        body,
        _permit: permit,
    })
}

struct Sending<P> {
    body: Bytes,
    _permit: P,
}

impl<P> AsRef<[u8]> for Sending<P> {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// Limits the bytes of large answers in flight, with a first-come budget and a fair-share budget.
struct SendingLimit {
    open: Arc<Semaphore>,
    fair: FairQueue,
}

impl SendingLimit {
    fn new() -> Self {
        Self {
            open: Arc::new(Semaphore::new(OPEN_BYTES_MAX)),
            fair: FairQueue::new(FAIR_BYTES_MAX, PREFIX_BYTES_MAX),
        }
    }
}

/// Waits until `body` may be sent. Returns `None` after [`TURN_WAIT`].
async fn await_turn(
    sending: &SendingLimit,
    peer: PeerId,
    prefix: AddressPrefix,
    body: Bytes,
) -> Option<Bytes> {
    if body.len() <= SMALL_ANSWER_BYTES {
        return Some(body);
    }
    let bytes = u32::try_from(body.len()).ok()?;
    tokio::select! {
        biased;
        Ok(permit) = Arc::clone(&sending.open).acquire_many_owned(bytes) => Some(with_permit(body, permit)),
        turn = sending.fair.acquire(peer, prefix, bytes) => Some(with_permit(body, turn)),
        () = tokio::time::sleep(TURN_WAIT) => None,
    }
}

/// The encoded answers that end at `tip`, by the height that the requester has.
#[derive(Default)]
struct Answers {
    tip: Height,
    by_after: BTreeMap<Height, Bytes>,
}

/// Holds [`SyncRequest::NextBlocks`] requests until there is a new block.
pub(super) struct PollServer {
    ledger: LedgerHandle,
    answers: Mutex<Answers>,
    sending: SendingLimit,
}

impl PollServer {
    pub(crate) fn new(ledger: LedgerHandle) -> Self {
        Self {
            ledger,
            answers: Mutex::default(),
            sending: SendingLimit::new(),
        }
    }

    /// Turns a poll from far behind or from an unregistered peer into a request for a range, so
    /// that the limits for expensive reads apply to it.
    pub(super) fn classify(&self, from: &PeerId, request: SyncRequest) -> SyncRequest {
        let tip = self.ledger.reader().tip().height;
        match request {
            SyncRequest::NextBlocks { after }
                if tip.0.saturating_sub(after.0) > RECENT_BLOCKS
                    || self.ledger.reader().roster().node_of(from).is_none() =>
            {
                SyncRequest::GetBlocks {
                    from: after.next(),
                    to: tip,
                }
            }
            other => other,
        }
    }

    /// Answers with the blocks after `after` once there are any, or with none after
    /// [`LONG_POLL_MS`]. `read` answers a request for a range from the store, or returns `None` on
    /// a storage error.
    pub(crate) async fn serve(
        &self,
        after: Height,
        pending: PendingRequest,
        read: impl FnOnce(Height, Height) -> Option<Result<Blocks, Pruned>> + Send + 'static,
    ) {
        let mut finals = self.ledger.reader().finals();
        let hold = Duration::from_millis(LONG_POLL_MS);
        // Ignore a timeout here. The check of the tip below handles it.
        let _ = tokio::time::timeout(hold, finals.wait_for(|tip| tip.height > after)).await;

        // Hold the lock while reading, so that concurrent polls wait for the cached answer.
        let mut answers = self.answers.lock().await;
        let tip = *finals.borrow();
        if tip.height <= after {
            return pending.answer::<NextBlocks>(&Ok(Vec::new()));
        }

        if answers.tip != tip.height || answers.by_after.len() as u64 > RECENT_BLOCKS {
            *answers = Answers {
                tip: tip.height,
                by_after: BTreeMap::new(),
            };
        }
        let body = if let Some(body) = answers.by_after.get(&after) {
            body.clone()
        } else {
            let encoded = move || read(after.next(), tip.height).map(|it| NextBlocks::answer(&it));
            let Ok(Some(body)) = supervise::spawn_blocking("sync-answer", encoded).await else {
                return pending.reply.refuse("storage error on the serving node");
            };
            answers.by_after.insert(after, body.clone());
            body
        };
        drop(answers);

        let prefix = self.ledger.control().prefix_of(&pending.peer);
        match await_turn(&self.sending, pending.peer, prefix, body.clone()).await {
            Some(body) => pending.reply.send(body),
            None if pending.reply.preempt_slow_peers(body.len()) => pending.reply.send(body),
            None => pending.reply.busy(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn at_once(sending: &SendingLimit, network: u8, body: &Bytes) -> Option<Bytes> {
        await_turn(
            sending,
            PeerId::random(),
            AddressPrefix::V4([network; 3]),
            body.clone(),
        )
        .now_or_never()
        .flatten()
    }

    #[tokio::test]
    async fn large_answers_wait_until_earlier_ones_are_sent() {
        let sending = SendingLimit::new();
        let large = Bytes::from(vec![7; 4 << 20]);
        let mut unsent: Vec<Bytes> = (0..20)
            .filter_map(|network| at_once(&sending, network, &large))
            .collect();
        assert_eq!(unsent.len(), 12);
        assert!(at_once(&sending, 0, &large.slice(..SMALL_ANSWER_BYTES)).is_some());
        unsent.pop();
        assert!(at_once(&sending, 99, &large).is_some_and(|body| body == large));
    }

    #[tokio::test]
    async fn slow_readers_of_one_prefix_do_not_delay_another_prefix() {
        let sending = SendingLimit::new();
        let large = Bytes::from(vec![7; 1 << 20]);
        let unsent: Vec<Bytes> = (0..30)
            .filter_map(|_| at_once(&sending, 1, &large))
            .collect();
        assert_eq!(unsent.len(), 24 + 2, "a lab is served in parallel");
        assert!(at_once(&sending, 2, &large).is_some());
    }
}
