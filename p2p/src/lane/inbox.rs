//! The bounded queue from a lane's inbound streams to the application.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::sync::mpsc;

use super::inbound::Inbound;
use super::queue::Budget;
use super::{INBOX_FRAMES, Lane};
use crate::peers::remote::PeerClass;

/// Maximum inbox frames per peer, so that one noisy peer cannot starve the others.
const INBOX_FRAMES_PER_PEER: usize = INBOX_FRAMES / 2;
/// Maximum number of inbox frames for one unregistered peer.
const INBOX_FRAMES_PER_UNREGISTERED: usize = INBOX_FRAMES / 8;
const INBOX_FRAMES_ALL_UNREGISTERED: usize = INBOX_FRAMES / 2;

/// The receiving end of a lane. Dropping it stops serving the lane.
#[derive(Debug)]
pub struct Inbox {
    receiver: mpsc::Receiver<Queued>,
}

#[derive(Debug)]
struct Queued {
    inbound: Inbound,
    /// Released when the frame is dequeued.
    _place: InboxSlot,
}

/// The frame and byte budget of a class of peers.
#[derive(Clone, Debug)]
struct ClassBudget {
    frames: Budget,
    bytes: Budget,
}

/// One frame's share of a budget, released on drop.
#[derive(Debug)]
struct BudgetShare {
    budget: ClassBudget,
    bytes: usize,
}

impl ClassBudget {
    fn new(frames: usize, bytes: usize) -> Self {
        Self {
            frames: Budget::new(frames),
            bytes: Budget::new(bytes),
        }
    }

    fn take(&self, bytes: usize) -> Option<BudgetShare> {
        if !self.frames.take(1) {
            return None;
        }
        if !self.bytes.take(bytes) {
            self.frames.give_back(1);
            return None;
        }
        Some(BudgetShare {
            budget: self.clone(),
            bytes,
        })
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.budget.frames.give_back(1);
        self.budget.bytes.give_back(self.bytes);
    }
}

/// All budget shares held by one queued frame, released on drop.
#[derive(Debug)]
struct InboxSlot {
    _taken: (BudgetShare, Option<BudgetShare>),
    of_peer: Arc<AtomicUsize>,
}

impl InboxSlot {
    fn take(
        feeder: &InboxSender,
        class: PeerClass,
        bytes: usize,
        of_peer: &Arc<AtomicUsize>,
    ) -> Option<Self> {
        let frames_max = if class == PeerClass::Unregistered {
            INBOX_FRAMES_PER_UNREGISTERED
        } else {
            INBOX_FRAMES_PER_PEER
        };
        if of_peer.load(Ordering::Acquire) >= frames_max {
            return None;
        }

        let taken = match class {
            PeerClass::Validator => (feeder.validators.take(bytes)?, None),
            PeerClass::Member => (feeder.others.take(bytes)?, None),
            PeerClass::Unregistered => (
                feeder.unregistered_peers.take(bytes)?,
                Some(feeder.others.take(bytes)?),
            ),
        };
        of_peer.fetch_add(1, Ordering::AcqRel);
        Some(Self {
            _taken: taken,
            of_peer: Arc::clone(of_peer),
        })
    }
}

impl Drop for InboxSlot {
    fn drop(&mut self) {
        self.of_peer.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The sending end of an inbox.
#[derive(Clone)]
pub(crate) struct InboxSender {
    sender: mpsc::Sender<Queued>,
    /// A separate budget for validators. Registering an ordinary node costs only a proof of work,
    /// so a Sybil attack could exhaust the shared budget.
    validators: ClassBudget,
    others: ClassBudget,
    /// The part of `others` that unregistered peers may use.
    unregistered_peers: ClassBudget,
}

pub(crate) fn inbox(lane: Lane) -> (Inbox, InboxSender) {
    let (sender, receiver) = mpsc::channel(2 * INBOX_FRAMES);
    let room = || ClassBudget::new(INBOX_FRAMES, lane.queue_bytes().saturating_mul(2));
    let unregistered_peers = ClassBudget::new(INBOX_FRAMES_ALL_UNREGISTERED, lane.queue_bytes());
    (
        Inbox { receiver },
        InboxSender {
            sender,
            validators: room(),
            others: room(),
            unregistered_peers,
        },
    )
}

impl Inbox {
    /// Receives the next message. Returns `None` once the node has shut down.
    pub async fn recv(&mut self) -> Option<Inbound> {
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    /// The polling version of [`Self::recv`].
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<Inbound>> {
        let queued = ready!(self.receiver.poll_recv(cx));
        Poll::Ready(queued.map(|queued| queued.inbound))
    }

    /// Returns the next message if one is queued.
    pub fn try_recv(&mut self) -> Option<Inbound> {
        self.receiver.try_recv().ok().map(|queued| queued.inbound)
    }

    /// The blocking version of [`Self::recv`], for threads outside the runtime.
    pub fn blocking_recv(&mut self) -> Option<Inbound> {
        self.receiver.blocking_recv().map(|queued| queued.inbound)
    }
}

impl InboxSender {
    /// Tries to queue a message. Returns the message back if the inbox is full. `of_peer` counts
    /// the peer's queued frames.
    pub(super) fn try_send(&self, inbound: Inbound, of_peer: &Arc<AtomicUsize>) -> Option<Inbound> {
        let Some(place) = InboxSlot::take(self, inbound.remote.class, inbound.body.len(), of_peer)
        else {
            return Some(inbound);
        };
        let refused = self
            .sender
            .try_send(Queued {
                inbound,
                _place: place,
            })
            .err()?;
        Some(refused.into_inner().inbound)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    pub(super) async fn closed(&self) {
        self.sender.closed().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_cannot_exhaust_validator_inbox_capacity() {
        let (_inbox, feeder) = inbox(Lane::TX);
        for bytes in [1, Lane::TX.queue_bytes()] {
            let take = |class| InboxSlot::take(&feeder, class, bytes, &Arc::default());
            let held: Vec<InboxSlot> = std::iter::from_fn(|| take(PeerClass::Member)).collect();
            assert!(
                take(PeerClass::Unregistered).is_none() && take(PeerClass::Validator).is_some()
            );
            assert!(held.len() < feeder.sender.max_capacity());
            drop(held);
            assert!(take(PeerClass::Unregistered).is_some());
        }
    }
}
