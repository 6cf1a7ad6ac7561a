//! Tracks which peers have lane traffic, so that the swarm task can close the connections that have
//! none.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use libp2p::PeerId;
use parking_lot::Mutex;

/// Maps each recently active peer to its number of requests in flight, in either direction.
#[derive(Clone, Debug, Default)]
pub(crate) struct Activity(Arc<Mutex<HashMap<PeerId, usize>>>);

/// Keeps a peer active until it is dropped.
#[derive(Debug)]
pub(crate) struct InFlight(Activity, PeerId);

impl Activity {
    /// Marks a peer as active until the next [`Self::take`].
    pub(crate) fn touch(&self, peer: PeerId) {
        self.0.lock().entry(peer).or_default();
    }

    /// Records a request.
    pub(crate) fn begin(&self, peer: PeerId) -> InFlight {
        let mut peers = self.0.lock();
        let requests = peers.entry(peer).or_default();
        *requests = requests.saturating_add(1);
        InFlight(self.clone(), peer)
    }

    /// Returns whether a peer has a request in flight.
    pub(crate) fn is_busy(&self, peer: &PeerId) -> bool {
        self.0
            .lock()
            .get(peer)
            .is_some_and(|requests| *requests > 0)
    }

    /// Returns the peers that have been active since the previous call.
    pub(crate) fn take(&self) -> HashSet<PeerId> {
        let mut peers = self.0.lock();
        let active = peers.keys().copied().collect();
        peers.retain(|_, requests| *requests > 0);
        active
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if let Some(requests) = self.0.0.lock().get_mut(&self.1) {
            *requests = requests.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_is_active_during_a_request_and_for_one_period_after_it() {
        let activity = Activity::default();
        let asked = PeerId::random();
        let notified = PeerId::random();
        let request = activity.begin(asked);
        activity.touch(notified);
        assert_eq!(activity.take(), HashSet::from([asked, notified]));
        assert_eq!(activity.take(), HashSet::from([asked]));
        drop(request);
        assert_eq!(activity.take(), HashSet::from([asked]));
        assert!(activity.take().is_empty());
    }
}
