//! Sans-IO deadlines that close connections in a private mesh.
//!
//! A connection is closed when a guest has stayed too long, or when its peer has joined or left the
//! mesh. Neither is a violation, so the peer may reconnect at once.

use std::collections::BTreeMap;
use std::time::Duration;

use libp2p::PeerId;
use libp2p::swarm::ConnectionId;

use crate::clock::Instant;
use crate::logging::peer_span;

/// Time for which a newly admitted peer keeps its guest connection, so that it receives the
/// admission's response.
const ADMISSION_GRACE: Duration = Duration::from_secs(5);
/// Time for which a removed member keeps its connection, so that gossip can bring it the block that
/// removes it. Lanes and relays refuse it immediately.
const REMOVAL_GRACE: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct ConnectionDeadline {
    peer: PeerId,
    is_guest: bool,
    /// Whether the peer has opened a lane for guests, for example to ask for admission.
    has_applied: bool,
    close_at: Option<Instant>,
}

/// The deadlines of all connections.
#[derive(Debug, Default)]
pub(crate) struct Deadlines(BTreeMap<ConnectionId, ConnectionDeadline>);

impl Deadlines {
    /// Records a connection. `guest_until` is `None` for a member's connection.
    pub(crate) fn established(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        guest_until: Option<Instant>,
    ) {
        let is_guest = guest_until.is_some();
        self.0.insert(
            id,
            ConnectionDeadline {
                peer,
                is_guest,
                has_applied: false,
                close_at: guest_until,
            },
        );
    }

    pub(crate) fn closed(&mut self, id: ConnectionId) {
        self.0.remove(&id);
    }

    /// Records that a peer has opened a lane for guests.
    pub(crate) fn applied(&mut self, peer: PeerId) {
        for connection in self
            .0
            .values_mut()
            .filter(|connection| connection.peer == peer)
        {
            connection.has_applied = true;
        }
    }

    /// Schedules the end of each connection whose peer has changed between guest and member.
    pub(crate) fn reclassify(&mut self, now: Instant, is_guest: impl Fn(&PeerId) -> bool) {
        for connection in self
            .0
            .values_mut()
            .filter(|connection| connection.is_guest != is_guest(&connection.peer))
        {
            let at = match (connection.is_guest, connection.has_applied) {
                (true, true) => now + ADMISSION_GRACE,
                (true, false) => now,
                (false, _) => now + REMOVAL_GRACE,
            };
            connection.close_at = Some(connection.close_at.map_or(at, |earlier| earlier.min(at)));
        }
    }

    /// Removes and returns the connections to close.
    pub(crate) fn due(&mut self, now: Instant) -> Vec<ConnectionId> {
        let mut due = Vec::new();
        for (id, connection) in &self.0 {
            if connection.close_at.is_some_and(|at| at <= now) {
                let _span = peer_span(&connection.peer).entered();
                if connection.is_guest {
                    tracing::debug!(
                        "closing guest connection: its time is over, or the peer has become a \
                         member"
                    );
                } else {
                    tracing::debug!("closing connection: the peer is no longer a member");
                }
                due.push(*id);
            }
        }
        for id in &due {
            self.closed(*id);
        }
        due
    }

    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        self.0
            .values()
            .filter_map(|connection| connection.close_at)
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    const LIFETIME: Duration = Duration::from_secs(30);

    #[test]
    fn connection_ends_when_its_peer_changes_sides() {
        // Columns: was a guest, has applied, is a guest now, time until the connection closes.
        for (was_guest, has_applied, is_guest, after) in [
            (true, true, true, Some(LIFETIME)),
            (true, true, false, Some(ADMISSION_GRACE)),
            (true, false, false, Some(Duration::ZERO)),
            (false, true, true, Some(REMOVAL_GRACE)),
            (false, false, false, None),
        ] {
            let t = clock::now();
            let peer = PeerId::random();
            let id = ConnectionId::new_unchecked(1);
            let mut deadlines = Deadlines::default();
            deadlines.established(id, peer, was_guest.then(|| t + LIFETIME));
            if has_applied {
                deadlines.applied(peer);
            }
            deadlines.reclassify(t, |_| is_guest);
            deadlines.reclassify(t + REMOVAL_GRACE / 2, |_| is_guest);
            assert_eq!(deadlines.next_wakeup(), after.map(|after| t + after));
            assert_eq!(
                deadlines.due(t + LIFETIME).len(),
                usize::from(after.is_some())
            );
            assert_eq!(deadlines.next_wakeup(), None);
        }
    }
}
