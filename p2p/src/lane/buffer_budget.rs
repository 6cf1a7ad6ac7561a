//! Memory budget for per-peer buffers. It covers unread responses and partially received frames.

use std::sync::{Arc, Mutex};

use crate::counters::locked;
use crate::remote::Remote;
use crate::shares::{Pool, Shares};

const MIB: usize = 1 << 20;
/// Buffer limits. The per-peer limit is twice the largest response.
const SHARES: Shares = Shares { of_peer: 12 * MIB, of_prefix: 16 * MIB, of_unregistered: 24 * MIB, of_all: 64 * MIB };

/// The buffer budget for all peers. Clones share the budget.
#[derive(Clone, Debug)]
pub(crate) struct BufferBudget(Arc<Mutex<Pool>>);

impl Default for BufferBudget {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Pool::new(SHARES))))
    }
}

impl BufferBudget {
    /// Reserves `bytes` for this peer, or returns `None` if that would exceed a limit.
    pub(crate) fn hold(&self, remote: &Remote, bytes: usize) -> Option<BufferReservation> {
        let has_capacity = locked(&self.0).take(remote, bytes);
        has_capacity.then(|| BufferReservation { held: self.clone(), remote: *remote, bytes })
    }
}

/// A reservation of buffer space, released on drop.
#[derive(Debug)]
pub(crate) struct BufferReservation {
    held: BufferBudget,
    remote: Remote,
    bytes: usize,
}

impl Drop for BufferReservation {
    fn drop(&mut self) {
        locked(&self.held.0).give_back(&self.remote, self.bytes);
    }
}
