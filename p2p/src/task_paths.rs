//! The swarm task's choice between a peer's direct and relayed connections.
//!
//! New streams take the direct connection. Lanes move to it by themselves, and the circuit closes once it has no
//! streams left, so the switch loses nothing.

use std::time::Duration;

use libp2p::PeerId;

use crate::clock::Instant;
use crate::task::Task;

/// Interval between checks of the circuits that a direct connection has replaced. It is also that connection's minimum
/// age, because a peer that is full completes the handshake and then closes it.
const DRAIN_CHECK: Duration = Duration::from_millis(500);

impl Task {
    /// Follows a change of a peer's connections.
    pub(crate) fn choose_path(&mut self, now: Instant, peer: PeerId) {
        let has_circuit = self.table.has_circuit(&peer);
        let is_direct = self.table.direct_address(&peer).is_some();
        self.hub.streams.set_relayed(peer, has_circuit && !is_direct);
        if has_circuit && is_direct {
            self.next_drain_check.get_or_insert(now + DRAIN_CHECK);
        }
    }

    /// Closes the replaced circuits that have had no stream since the previous call.
    pub(crate) fn close_drained_circuits(&mut self, now: Instant) {
        let users = self.hub.streams.take_circuit_users();
        let replaced = self.table.replaced_circuits();
        self.next_drain_check = (!replaced.is_empty()).then(|| now + DRAIN_CHECK);
        for (peer, id, replaced_at) in replaced {
            if replaced_at + DRAIN_CHECK <= now && !users.contains(&peer) {
                self.swarm.close_connection(id);
            }
        }
    }
}
