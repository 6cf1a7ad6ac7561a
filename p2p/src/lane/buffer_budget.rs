//! Memory budget for per-peer buffers. It covers unread responses and partially received frames.
//!
//! Slow peers hold their buffers for a long time. Each peer therefore has a small budget that no
//! other peer can use, and on a public network, at least half of the shared budget is kept for
//! address prefixes that hold none of it.

use std::sync::Arc;

use parking_lot::Mutex;

use super::shared_buffers::{SharedBuffers, StreamProgress};
use crate::clock;
use crate::peers::remote::Remote;
use crate::shares::{Pool, Shares};

const MIB: usize = 1 << 20;
/// Buffer limits. The per-peer limit is twice the largest response.
const SHARES: Shares = Shares {
    of_peer: 12 * MIB,
    of_prefix: 16 * MIB,
    of_unregistered: 24 * MIB,
    of_all: 128 * MIB,
};
/// Each peer's own budget, which fits clock readings, leases and small blocks. The connection
/// limits bound its total.
const OWN_SHARES: Shares = Shares {
    of_peer: 32 << 10,
    of_prefix: usize::MAX,
    of_unregistered: usize::MAX,
    of_all: usize::MAX,
};

/// The buffer budget for all peers. Clones share the budget.
#[derive(Clone, Debug)]
pub(crate) struct BufferBudget {
    own: Arc<Mutex<Pool>>,
    shared: Arc<Mutex<SharedBuffers>>,
}

impl BufferBudget {
    pub(crate) fn new(is_membership_closed: bool) -> Self {
        let own = Arc::new(Mutex::new(Pool::new(OWN_SHARES)));
        Self {
            own,
            shared: Arc::new(Mutex::new(SharedBuffers::new(SHARES, is_membership_closed))),
        }
    }

    /// Reserves `bytes` for a stream of this peer, or returns `None` if that would exceed a limit.
    pub(super) fn reserve(
        &self,
        stream: &Arc<StreamProgress>,
        remote: &Remote,
        bytes: usize,
    ) -> Option<BufferReservation> {
        let reservation = |origin| BufferReservation {
            origin,
            remote: *remote,
            bytes,
        };
        if self.own.lock().take(remote, bytes) {
            return Some(reservation(Origin::Own(Arc::clone(&self.own))));
        }
        let has_room = self.shared.lock().take(clock::now(), stream, remote, bytes);
        has_room.then(|| reservation(Origin::Shared(Arc::clone(&self.shared), Arc::clone(stream))))
    }

    /// Closes slow streams that hold at least `bytes`, if this peer may preempt them. Returns
    /// whether it did.
    pub(super) fn preempt(&self, remote: &Remote, bytes: usize) -> bool {
        self.shared.lock().preempt(clock::now(), remote, bytes)
    }
}

#[derive(Debug)]
enum Origin {
    Own(Arc<Mutex<Pool>>),
    Shared(Arc<Mutex<SharedBuffers>>, Arc<StreamProgress>),
}

/// A reservation of buffer space, released on drop.
#[derive(Debug)]
pub(crate) struct BufferReservation {
    origin: Origin,
    remote: Remote,
    bytes: usize,
}

impl Drop for BufferReservation {
    fn drop(&mut self) {
        match &self.origin {
            Origin::Own(pool) => pool.lock().give_back(&self.remote, self.bytes),
            Origin::Shared(buffers, stream) => {
                buffers
                    .lock()
                    .give_back(clock::now(), stream, &self.remote, self.bytes)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use libp2p::PeerId;

    use super::*;
    use crate::peers::address_prefix::AddressPrefix;
    use crate::peers::remote::PeerClass;

    /// Lets new peers of one network reserve `bytes` each, until one is refused.
    fn fill(
        budget: &BufferBudget,
        network: u8,
        class: PeerClass,
        bytes: usize,
    ) -> Vec<BufferReservation> {
        std::iter::from_fn(|| budget.reserve(&Arc::default(), &remote(network, class), bytes))
            .collect()
    }

    fn remote(network: u8, class: PeerClass) -> Remote {
        Remote {
            peer: PeerId::random(),
            prefix: AddressPrefix::V4([network; 3]),
            class,
        }
    }

    #[test]
    fn slow_readers_of_a_few_prefixes_leave_room_for_others() {
        for (class, first_mib) in [(PeerClass::Unregistered, 8), (PeerClass::Member, 64)] {
            let budget = BufferBudget::new(false);
            let held = [1, 2, 3].map(|network| fill(&budget, network, class, MIB));
            assert_eq!(held.each_ref().map(Vec::len), [first_mib, 1, 1]);
            assert!(
                budget
                    .reserve(&Arc::default(), &remote(4, class), 5 * MIB)
                    .is_some()
            );
        }
        assert_eq!(
            fill(&BufferBudget::new(true), 1, PeerClass::Unregistered, MIB).len(),
            16,
            "a private mesh"
        );
    }

    #[test]
    fn small_response_fits_when_the_shared_budget_is_exhausted() {
        let budget = BufferBudget::new(false);
        let held: Vec<_> = (0..200)
            .flat_map(|network| fill(&budget, network, PeerClass::Member, MIB))
            .collect();
        assert_eq!(held.len(), 128);
        let honest = remote(1, PeerClass::Member);
        let small: Vec<_> =
            std::iter::from_fn(|| budget.reserve(&Arc::default(), &honest, 16 << 10)).collect();
        assert_eq!(small.len(), 2);
    }
}
