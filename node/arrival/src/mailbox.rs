//! A bounded channel to the arrival thread that avoids priority inversion.
//!
//! The standard library's channel wakes its receiver while holding a lock. The arrival thread has a
//! higher priority than its senders, so it can preempt the sender and then block on that lock. On a
//! busy machine, the sender must then wait for the CPU. With 100 nodes on two cores, this stalled
//! all releases for up to 200 ms. This channel releases the lock before it wakes the receiver.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::thread::{self, Thread};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

struct Queue<T> {
    waiting: VecDeque<T>,
    is_closed: bool,
}

struct Mailbox<T> {
    queue: Mutex<Queue<T>>,
    receiver: OnceLock<Thread>,
    limit: usize,
}

impl<T> Mailbox<T> {
    fn queue(&self) -> MutexGuard<'_, Queue<T>> {
        self.queue.lock()
    }

    fn wake(&self) {
        if let Some(receiver) = self.receiver.get() {
            receiver.unpark();
        }
    }
}

/// The sending half, usable from any thread. Dropping it closes the channel.
pub(super) struct Sender<T>(Arc<Mailbox<T>>);

/// The receiving half, used by a single thread. Dropping it closes the channel.
pub(super) struct Receiver<T>(Arc<Mailbox<T>>);

/// Send error: the channel is full or closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SendError;

/// Receive error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecvError {
    /// The channel is empty.
    Empty,
    /// The channel is empty and closed.
    Closed,
}

/// Creates a channel that holds at most `limit` items.
pub(super) fn mailbox<T>(limit: usize) -> (Sender<T>, Receiver<T>) {
    let queue = Mutex::new(Queue {
        waiting: VecDeque::new(),
        is_closed: false,
    });
    let mailbox = Arc::new(Mailbox {
        queue,
        receiver: OnceLock::new(),
        limit,
    });
    (Sender(mailbox.clone()), Receiver(mailbox))
}

impl<T> Sender<T> {
    /// Appends an item without blocking.
    pub(super) fn try_send(&self, item: T) -> Result<(), SendError> {
        {
            let mut queue = self.0.queue();
            if queue.is_closed || queue.waiting.len() >= self.0.limit {
                return Err(SendError);
            }
            queue.waiting.push_back(item);
        }
        self.0.wake();
        Ok(())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.queue().is_closed = true;
        self.0.wake();
    }
}

impl<T> Receiver<T> {
    /// Receives the next item, waiting up to `timeout`. May return early without an item. Must
    /// always be called from the same thread.
    pub(super) fn receive(&self, timeout: Duration) -> Result<T, RecvError> {
        self.0.receiver.get_or_init(thread::current);
        match self.next() {
            Err(RecvError::Empty) if !timeout.is_zero() => {
                thread::park_timeout(timeout);
                self.next()
            }
            next => next,
        }
    }

    fn next(&self) -> Result<T, RecvError> {
        let mut queue = self.0.queue();
        let error = if queue.is_closed {
            RecvError::Closed
        } else {
            RecvError::Empty
        };
        queue.waiting.pop_front().ok_or(error)
    }

    /// Receives the next item without blocking.
    pub(super) fn try_receive(&self) -> Option<T> {
        self.0.queue().waiting.pop_front()
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        // Drop the items outside the lock.
        let left = {
            let mut queue = self.0.queue();
            queue.is_closed = true;
            std::mem::take(&mut queue.waiting)
        };
        drop(left);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[test]
    fn delivers_in_order_up_to_capacity() {
        let (sender, receiver) = mailbox(3);
        assert_eq!(
            [1, 2, 3, 4].map(|item| sender.try_send(item)),
            [Ok(()), Ok(()), Ok(()), Err(SendError)]
        );
        assert_eq!(
            (receiver.receive(LONG), receiver.try_receive()),
            (Ok(1), Some(2))
        );
        assert_eq!(sender.try_send(5), Ok(()));
        assert_eq!(
            [
                receiver.try_receive(),
                receiver.try_receive(),
                receiver.try_receive()
            ],
            [Some(3), Some(5), None]
        );
        assert_eq!(
            receiver.receive(Duration::from_millis(1)),
            Err(RecvError::Empty)
        );
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread of the tests")]
    fn receiver_wakes_on_send_and_close() {
        let (sender, receiver) = mailbox(1_000);
        let received = thread::spawn(move || {
            let mut sum = 0_u64;
            loop {
                match receiver.receive(LONG) {
                    Ok(item) => sum += item,
                    Err(RecvError::Empty) => {}
                    Err(RecvError::Closed) => return sum,
                }
            }
        });
        for item in 1..=10_000 {
            while sender.try_send(item).is_err() {
                thread::yield_now();
            }
        }
        drop(sender);
        assert_eq!(received.join().unwrap(), 50_005_000);
    }

    #[test]
    fn dropping_receiver_drops_queued_items() {
        let (sender, receiver) = mailbox(2);
        let item = Arc::new(());
        assert_eq!(sender.try_send(item.clone()), Ok(()));
        drop(receiver);
        assert_eq!(
            (sender.try_send(item.clone()), Arc::strong_count(&item)),
            (Err(SendError), 1)
        );
    }
}
