//! The bounded way from the streams of a lane to whoever serves it.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};

use tokio::sync::mpsc;

use super::inbound::Inbound;
use super::queue::Budget;
use super::{INBOX_FRAMES, Lane};
use crate::remote::Standing;

/// Of the inbox, what one peer may fill: a noisy one leaves room for the others.
const INBOX_FRAMES_PER_PEER: usize = INBOX_FRAMES / 2;
/// A stranger may fill less, and all of them together half of it.
const INBOX_FRAMES_PER_STRANGER: usize = INBOX_FRAMES / 8;
const INBOX_FRAMES_OF_STRANGERS: usize = INBOX_FRAMES / 2;

/// The receiving end of a served lane. Dropping it ends the service.
#[derive(Debug)]
pub struct Inbox {
    receiver: mpsc::Receiver<Queued>,
}

#[derive(Debug)]
struct Queued {
    inbound: Inbound,
    /// Given back once this is taken out.
    _place: Place,
}

/// Frames and bytes that some peers share.
#[derive(Clone, Debug)]
struct Room {
    frames: Budget,
    bytes: Budget,
}

/// A frame's part of a room, given back when dropped.
#[derive(Debug)]
struct Taken {
    room: Room,
    bytes: usize,
}

impl Room {
    fn new(frames: usize, bytes: usize) -> Self {
        Self { frames: Budget::new(frames), bytes: Budget::new(bytes) }
    }

    fn take(&self, bytes: usize) -> Option<Taken> {
        if !self.frames.take(1) {
            return None;
        }
        if !self.bytes.take(bytes) {
            self.frames.give_back(1);
            return None;
        }
        Some(Taken { room: self.clone(), bytes })
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.room.frames.give_back(1);
        self.room.bytes.give_back(self.bytes);
    }
}

/// What a frame takes of an inbox, given back with it.
#[derive(Debug)]
struct Place {
    _taken: (Taken, Option<Taken>),
    of_peer: Arc<AtomicUsize>,
}

impl Place {
    fn take(feeder: &Feeder, standing: Standing, bytes: usize, of_peer: &Arc<AtomicUsize>) -> Option<Self> {
        let frames_max = if standing == Standing::Stranger { INBOX_FRAMES_PER_STRANGER } else { INBOX_FRAMES_PER_PEER };
        if of_peer.load(Ordering::Acquire) >= frames_max {
            return None;
        }
        let taken = match standing {
            Standing::Validator => (feeder.validators.take(bytes)?, None),
            Standing::Member => (feeder.others.take(bytes)?, None),
            Standing::Stranger => (feeder.strangers.take(bytes)?, Some(feeder.others.take(bytes)?)),
        };
        of_peer.fetch_add(1, Ordering::AcqRel);
        Some(Self { _taken: taken, of_peer: Arc::clone(of_peer) })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.of_peer.fetch_sub(1, Ordering::AcqRel);
    }
}

/// The filling end of an inbox.
#[derive(Clone)]
pub(crate) struct Feeder {
    sender: mpsc::Sender<Queued>,
    /// Apart from the others: to become a member costs only a puzzle.
    validators: Room,
    others: Room,
    /// The part of `others` that strangers may fill.
    strangers: Room,
}

pub(crate) fn inbox(lane: Lane) -> (Inbox, Feeder) {
    let (sender, receiver) = mpsc::channel(2 * INBOX_FRAMES);
    let room = || Room::new(INBOX_FRAMES, lane.queue_bytes().saturating_mul(2));
    let strangers = Room::new(INBOX_FRAMES_OF_STRANGERS, lane.queue_bytes());
    (Inbox { receiver }, Feeder { sender, validators: room(), others: room(), strangers })
}

impl Inbox {
    /// The next frame; `None` once the node was shut down.
    pub async fn recv(&mut self) -> Option<Inbound> {
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    /// As [`Self::recv`], for hand-written loops.
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<Inbound>> {
        let queued = ready!(self.receiver.poll_recv(cx));
        Poll::Ready(queued.map(|queued| queued.inbound))
    }

    /// The next frame if it is there.
    pub fn try_recv(&mut self) -> Option<Inbound> {
        self.receiver.try_recv().ok().map(|queued| queued.inbound)
    }

    /// As [`Self::recv`], for threads outside the runtime.
    pub fn blocking_recv(&mut self) -> Option<Inbound> {
        self.receiver.blocking_recv().map(|queued| queued.inbound)
    }
}

impl Feeder {
    /// Puts a frame into the inbox; what comes back had no room. `of_peer` counts what waits of the same peer.
    pub(super) fn refused(&self, inbound: Inbound, of_peer: &Arc<AtomicUsize>) -> Option<Inbound> {
        let Some(place) = Place::take(self, inbound.remote.standing, inbound.body.len(), of_peer) else {
            return Some(inbound);
        };
        let refused = self.sender.try_send(Queued { inbound, _place: place }).err()?;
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
    fn members_who_fill_an_inbox_leave_validators_their_room() {
        let (_inbox, feeder) = inbox(Lane::TX);
        for bytes in [1, Lane::TX.queue_bytes()] {
            let take = |standing| Place::take(&feeder, standing, bytes, &Arc::default());
            let held: Vec<Place> = std::iter::from_fn(|| take(Standing::Member)).collect();
            assert!(take(Standing::Stranger).is_none() && take(Standing::Validator).is_some());
            assert!(held.len() < feeder.sender.max_capacity());
            drop(held);
            assert!(take(Standing::Stranger).is_some());
        }
    }
}
