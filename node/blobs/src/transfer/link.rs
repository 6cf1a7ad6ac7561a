//! Flow control for all downloads from one peer.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::window::Window;

/// Shares one congestion window among downloads, in turn.
#[derive(Debug)]
pub(super) struct Link {
    window: Mutex<Window>,
    /// A first-in, first-out queue of the downloads that wait for room.
    turn: tokio::sync::Mutex<()>,
    released: Notify,
    /// The node's memory budget for responses from all peers, in bytes.
    memory: Arc<Semaphore>,
}

/// Room for one request, released on drop.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) bytes: u64,
    link: Arc<Link>,
    _memory: Option<OwnedSemaphorePermit>,
}

impl Link {
    pub(super) fn new(memory: Arc<Semaphore>) -> Self {
        Self {
            window: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            released: Notify::new(),
            memory,
        }
    }

    /// Waits until there is room for a request of up to `wanted_bytes`.
    pub(super) async fn acquire(self: Arc<Self>, wanted_bytes: u64) -> Grant {
        let _turn = self.turn.lock().await;
        let bytes = loop {
            if let Some(bytes) = self.window.lock().take(wanted_bytes) {
                break bytes;
            }
            self.released.notified().await;
        };
        let mut grant = Grant {
            bytes,
            link: Arc::clone(&self),
            _memory: None,
        };
        grant._memory = Arc::clone(&self.memory)
            .acquire_many_owned(bytes as u32)
            .await
            .ok();
        grant
    }
}

impl Grant {
    /// Reports that the response to this request has arrived.
    pub(super) fn on_response(&self, bytes: u64, rtt_us: u64) {
        self.link.window.lock().on_response(bytes, rtt_us);
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        self.link.window.lock().release(self.bytes);
        self.link.released.notify_one();
    }
}
