//! The connection table. It also breaks ties between duplicate connections, so that both ends close
//! the same one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use libp2p::swarm::ConnectionId;
use libp2p::{Multiaddr, PeerId};

use super::address::is_relayed;
use super::directory::{Direction, PeerInfo};
use super::round_trip::{RoundTrip, UNMEASURED_TIMEOUT};
use crate::clock::Instant;
use crate::version::Version;

/// Number of consecutive ping failures after which a connection is closed.
const MAX_PING_FAILURES: u32 = 2;
/// Threshold for detecting a local process pause. If a deadline is checked more than this late,
/// this process was paused. Peers are then not blamed, because their messages may be waiting
/// unread.
pub(crate) const OWN_STALL: Duration = Duration::from_millis(250);

/// One established connection.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    pub(crate) id: ConnectionId,
    pub(crate) direction: Direction,
    pub(crate) address: Multiaddr,
    pub(crate) since: Instant,
    pub(crate) ping_failures: u32,
}

impl Connection {
    fn is_relayed(&self) -> bool {
        is_relayed(&self.address)
    }
}

#[derive(Clone, Debug, Default)]
struct Entry {
    connections: Vec<Connection>,
    verified: bool,
    /// The time at which the identify timeout was restarted after a local stall.
    restarted_at: Option<Instant>,
    /// Whether the identify timeout has expired and the connections are being closed.
    overdue: bool,
    /// The estimate, and the connection on which it was measured.
    round_trip: Option<(ConnectionId, RoundTrip)>,
    version: Option<Version>,
}

/// All connected peers.
#[derive(Debug)]
pub(crate) struct Table {
    local: PeerId,
    /// Connections established within this interval (the dial timeout) count as simultaneous dials.
    simultaneous: Duration,
    identify: Duration,
    peers: BTreeMap<PeerId, Entry>,
    /// The peers that are not identified yet. The timers look only at these, because they run after
    /// every event.
    unverified: BTreeSet<PeerId>,
}

impl Table {
    pub(crate) fn new(local: PeerId, handshake: Duration, identify: Duration) -> Self {
        Self {
            local,
            simultaneous: handshake,
            identify,
            peers: BTreeMap::new(),
            unverified: BTreeSet::new(),
        }
    }

    /// Records a connection. If it duplicates one on the same path, direct or relayed, returns the
    /// connection to close. The first matching rule applies:
    ///
    /// - If the dials were not simultaneous, the newer connection is kept, because a peer redials
    ///   only after losing the old one.
    /// - If the same node dialled both connections, that node closes the newer one and the other
    ///   node does nothing.
    /// - Otherwise the connection dialled by the node with the smaller peer id is kept, which both
    ///   ends can determine.
    pub(crate) fn established(&mut self, peer: PeerId, new: Connection) -> Option<ConnectionId> {
        let preferred_direction = if self.local < peer {
            Direction::Outbound
        } else {
            Direction::Inbound
        };
        let simultaneous = self.simultaneous;

        let entry = self.peers.entry(peer).or_default();
        let same_path = entry
            .connections
            .iter()
            .find(|old| old.is_relayed() == new.is_relayed());
        let closed = same_path.and_then(|old| {
            if new.since.saturating_duration_since(old.since) > simultaneous {
                Some(old.id)
            } else if old.direction == new.direction {
                (new.direction == Direction::Outbound).then_some(new.id)
            } else if new.direction == preferred_direction {
                Some(old.id)
            } else {
                Some(new.id)
            }
        });

        entry.connections.push(new);
        if !entry.verified {
            self.unverified.insert(peer);
        }
        closed
    }

    /// Removes a connection and returns the peer's resulting state.
    pub(crate) fn closed(&mut self, peer: &PeerId, id: ConnectionId) -> Closed {
        let Some(entry) = self.peers.get_mut(peer) else {
            return Closed::Unknown;
        };
        entry.connections.retain(|c| c.id != id);
        if !entry.connections.is_empty() {
            return Closed::OthersRemain;
        }
        let verified = entry.verified;
        self.peers.remove(peer);
        self.unverified.remove(peer);
        if verified {
            Closed::LastVerified
        } else {
            Closed::LastUnverified
        }
    }

    /// Records the version that a connected peer has announced. Returns whether it has changed.
    pub(crate) fn set_version(&mut self, peer: &PeerId, version: Option<Version>) -> bool {
        self.peers
            .get_mut(peer)
            .is_some_and(|entry| std::mem::replace(&mut entry.version, version) != version)
    }

    /// Marks a peer as identified on this chain. Returns `true` the first time.
    pub(crate) fn verify(&mut self, peer: &PeerId) -> bool {
        self.unverified.remove(peer);
        self.peers
            .get_mut(peer)
            .is_some_and(|entry| !std::mem::replace(&mut entry.verified, true))
    }

    pub(crate) fn is_connected(&self, peer: &PeerId) -> bool {
        self.peers.contains_key(peer)
    }

    pub(crate) fn peers(&self) -> Vec<PeerId> {
        self.peers.keys().copied().collect()
    }

    /// Returns whether this node dialled all its connections to the peer.
    pub(crate) fn is_outbound(&self, peer: &PeerId) -> bool {
        self.peers.get(peer).is_some_and(|entry| {
            entry
                .connections
                .iter()
                .all(|c| c.direction == Direction::Outbound)
        })
    }

    /// Returns the remote address of a direct (not relayed) connection to the peer.
    pub(crate) fn direct_address(&self, peer: &PeerId) -> Option<&Multiaddr> {
        let addresses = self
            .peers
            .get(peer)?
            .connections
            .iter()
            .map(|connection| &connection.address);
        addresses.rev().find(|address| !is_relayed(address))
    }

    /// Returns whether a connection exists and does not go through a relay.
    pub(crate) fn is_direct(&self, peer: &PeerId, id: ConnectionId) -> bool {
        let mut connections = self
            .peers
            .get(peer)
            .into_iter()
            .flat_map(|entry| &entry.connections);
        connections.any(|connection| connection.id == id && !is_relayed(&connection.address))
    }

    /// Returns whether the peer has a relayed connection.
    pub(crate) fn has_circuit(&self, peer: &PeerId) -> bool {
        self.peers
            .get(peer)
            .is_some_and(|entry| entry.connections.iter().any(Connection::is_relayed))
    }

    /// Returns whether the peer dialled this node. If both have dialled, the dial of the smaller
    /// peer id counts.
    pub(crate) fn was_dialled_by(&self, peer: &PeerId) -> bool {
        let mut connections = self
            .peers
            .get(peer)
            .into_iter()
            .flat_map(|entry| &entry.connections);
        let is_inbound = |connection: &Connection| connection.direction == Direction::Inbound;
        connections.clone().any(is_inbound) && (*peer < self.local || connections.all(is_inbound))
    }

    /// Returns whether the peer's only connections are two circuits that the two nodes dialled
    /// simultaneously.
    pub(crate) fn has_crossed_circuits(&self, peer: &PeerId) -> bool {
        let Some([old, new]) = self.peers.get(peer).map(|entry| &entry.connections[..]) else {
            return false;
        };
        let is_simultaneous = new.since.saturating_duration_since(old.since) <= self.simultaneous;
        old.is_relayed() && new.is_relayed() && old.direction != new.direction && is_simultaneous
    }

    /// Returns each relayed connection whose peer also has a direct one, with the time at which the
    /// direct one was established.
    pub(crate) fn replaced_circuits(&self) -> Vec<(PeerId, ConnectionId, Instant)> {
        let mut replaced = Vec::new();
        for (peer, entry) in &self.peers {
            let Some(direct) = entry.active().filter(|active| !active.is_relayed()) else {
                continue;
            };
            let circuits = entry
                .connections
                .iter()
                .filter(|connection| connection.is_relayed());
            replaced.extend(circuits.map(|circuit| (*peer, circuit.id, direct.since)));
        }
        replaced
    }

    pub(crate) fn verified_count(&self) -> usize {
        self.peers.len().saturating_sub(self.unverified.len())
    }

    /// Records a ping result. Returns `true` if the connection should be closed.
    pub(crate) fn pinged(
        &mut self,
        peer: &PeerId,
        id: ConnectionId,
        rtt: Option<Duration>,
    ) -> bool {
        let Some(entry) = self.peers.get_mut(peer) else {
            return false;
        };

        if let Some(sample) = rtt
            && entry.active().is_some_and(|active| active.id == id)
        {
            // Another connection may take another path, so its estimate starts afresh.
            let before = entry
                .round_trip
                .filter(|(measured, _)| *measured == id)
                .map(|(_, estimate)| estimate);
            entry.round_trip = Some((id, RoundTrip::updated(before, sample)));
        }

        let Some(connection) = entry.connections.iter_mut().find(|c| c.id == id) else {
            return false;
        };
        connection.ping_failures = if rtt.is_some() {
            0
        } else {
            connection.ping_failures.saturating_add(1)
        };
        connection.ping_failures >= MAX_PING_FAILURES
    }

    /// Returns information about an identified peer.
    pub(crate) fn info(&self, peer: &PeerId, reserved: bool) -> Option<PeerInfo> {
        let entry = self.peers.get(peer).filter(|e| e.verified)?;
        let active = entry.active()?;
        Some(PeerInfo {
            peer: *peer,
            direction: active.direction,
            address: active.address.clone(),
            version: entry.version,
            rtt: entry.round_trip.map(|(_, estimate)| estimate.smoothed),
            round_trip_timeout: entry
                .round_trip
                .map_or(UNMEASURED_TIMEOUT, |(_, estimate)| estimate.timeout()),
            reserved,
            connections: entry.connections.len(),
        })
    }

    /// Returns the peers whose identify timeout has expired. Each peer is returned only once.
    ///
    /// If the local process was paused, the timeout restarts instead. Otherwise a node starting on
    /// a busy machine would drop all its peers.
    pub(crate) fn unidentified(&mut self, now: Instant) -> Vec<PeerId> {
        let mut late = Vec::new();
        for peer in &self.unverified {
            let Some(entry) = self.peers.get_mut(peer) else {
                continue;
            };
            let Some(deadline) = entry
                .identify_by(self.identify)
                .filter(|deadline| *deadline <= now)
            else {
                continue;
            };
            if now.saturating_duration_since(deadline) > OWN_STALL {
                entry.restarted_at = Some(now);
            } else {
                entry.overdue = true;
                late.push(*peer);
            }
        }
        late
    }

    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        self.unverified
            .iter()
            .filter_map(|peer| self.peers.get(peer)?.identify_by(self.identify))
            .min()
    }
}

impl Entry {
    /// Returns the first direct connection, or else the first relayed one.
    fn active(&self) -> Option<&Connection> {
        self.connections
            .iter()
            .min_by_key(|connection| connection.is_relayed())
    }

    /// Returns the peer's identify deadline, if it is still pending.
    fn identify_by(&self, time_limit: Duration) -> Option<Instant> {
        if self.verified || self.overdue {
            return None;
        }
        let since = self.connections.first()?.since;
        Some(
            self.restarted_at
                .map_or(since, |restarted_at| restarted_at.max(since))
                + time_limit,
        )
    }
}

/// The state of a peer after one of its connections has closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closed {
    /// Another connection to the peer remains.
    OthersRemain,
    /// No connection remains, and `PeerUp` had been sent for the peer.
    LastVerified,
    /// No connection remains, and the peer was never identified.
    LastUnverified,
    /// The peer was not in the table.
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;
    use crate::peers::address::through_any_relay;
    use proptest::prelude::*;

    const WINDOW: Duration = Duration::from_secs(5);

    fn connection(id: usize, direction: Direction, since: Instant) -> Connection {
        Connection {
            id: ConnectionId::new_unchecked(id),
            direction,
            address: Multiaddr::empty(),
            since,
            ping_failures: 0,
        }
    }

    proptest! {
        /// After a simultaneous dial, both ends must close the same connection. The order in which
        /// they see the connections must not matter.
        #[test]
        fn both_ends_close_same_duplicate(order_a: bool, order_b: bool, gap_ms in 0_u64..4000) {
            let a = PeerId::random();
            let b = PeerId::random();
            let t = clock::now();
            let gap = Duration::from_millis(gap_ms);
            // Connection 1 was dialled by a, connection 2 by b.
            let survivors = [(a, b, order_a), (b, a, order_b)].map(|(local, remote, first_is_one)| {
                let mut table = Table::new(local, WINDOW, WINDOW);
                let side = |id| if (id == 1) == (local == a) { Direction::Outbound } else { Direction::Inbound };
                let (first, second) = if first_is_one { (1, 2) } else { (2, 1) };
                assert_eq!(table.established(remote, connection(first, side(first), t)), None);
                table.established(remote, connection(second, side(second), t + gap))
            });
            prop_assert!(survivors[0].is_some());
            prop_assert_eq!(survivors[0], survivors[1]);
        }
    }

    #[test]
    fn newer_connection_wins_after_dial_window() {
        let local = PeerId::random();
        let peer = PeerId::random();
        let t = clock::now();
        for direction in [Direction::Inbound, Direction::Outbound] {
            let mut table = Table::new(local, WINDOW, WINDOW);
            table.established(peer, connection(1, Direction::Outbound, t));
            let later = t + WINDOW + Duration::from_millis(1);
            let closed = table.established(peer, connection(2, direction, later));
            assert_eq!(closed, Some(ConnectionId::new_unchecked(1)));
        }
    }

    #[test]
    fn direct_connection_is_active_and_neither_path_evicts_the_other() {
        let peer = PeerId::random();
        let t = clock::now();
        for (direct_at, circuit_at) in [(t, t), (t, t + 2 * WINDOW), (t + 2 * WINDOW, t)] {
            let direct = connection(1, Direction::Outbound, direct_at);
            let circuit = Connection {
                address: through_any_relay(),
                ..connection(2, Direction::Inbound, circuit_at)
            };
            let replaced = [(peer, circuit.id, direct_at)];
            let mut arrivals = [direct, circuit];
            arrivals.sort_by_key(|connection| connection.since);
            let mut table = Table::new(PeerId::random(), WINDOW, WINDOW);
            assert_eq!(
                arrivals.map(|connection| table.established(peer, connection)),
                [None, None]
            );
            table.verify(&peer);
            assert!(!table.info(&peer, false).unwrap().is_relayed());
            assert_eq!(table.replaced_circuits(), replaced);
        }
    }

    #[test]
    fn one_end_of_crossed_circuits_counts_as_dialled() {
        let ends = [PeerId::random(), PeerId::random()];
        let t = clock::now();
        let is_dialled = [(ends[0], ends[1]), (ends[1], ends[0])].map(|(local, remote)| {
            let mut table = Table::new(local, WINDOW, WINDOW);
            for (id, direction) in [(1, Direction::Outbound), (2, Direction::Inbound)] {
                assert!(!table.has_crossed_circuits(&remote) && !table.was_dialled_by(&remote));
                table.established(
                    remote,
                    Connection {
                        address: through_any_relay(),
                        ..connection(id, direction, t)
                    },
                );
            }
            assert!(table.has_crossed_circuits(&remote));
            table.was_dialled_by(&remote)
        });
        assert_ne!(is_dialled[0], is_dialled[1]);
    }

    #[test]
    fn consecutive_ping_failures_close_connection() {
        let peer = PeerId::random();
        let t = clock::now();
        let id = ConnectionId::new_unchecked(1);
        let mut table = Table::new(PeerId::random(), WINDOW, WINDOW);
        table.established(peer, connection(1, Direction::Inbound, t));
        assert!(!table.pinged(&peer, id, None));
        assert!(!table.pinged(&peer, id, Some(Duration::from_millis(1))));
        assert!(!table.pinged(&peer, id, None));
        assert!(table.pinged(&peer, id, None));
    }

    #[test]
    fn peer_is_announced_once_after_identify() {
        let peer = PeerId::random();
        let t = clock::now();
        let id = ConnectionId::new_unchecked(1);
        let mut table = Table::new(PeerId::random(), WINDOW, WINDOW);
        table.established(peer, connection(1, Direction::Inbound, t));
        assert_eq!(table.info(&peer, false), None);
        assert_eq!(table.next_wakeup(), Some(t + WINDOW));
        assert_eq!(table.unidentified(t + WINDOW), vec![peer]);
        assert!(table.unidentified(t + WINDOW).is_empty() && table.next_wakeup().is_none());
        assert!(table.verify(&peer));
        assert!(!table.verify(&peer));
        assert!(table.unidentified(t + WINDOW).is_empty());
        assert_eq!(table.closed(&peer, id), Closed::LastVerified);
    }

    #[test]
    fn local_stall_restarts_identify_timeout() {
        let peer = PeerId::random();
        let t = clock::now();
        let mut table = Table::new(PeerId::random(), WINDOW, WINDOW);
        table.established(peer, connection(1, Direction::Inbound, t));
        let woke = t + WINDOW + 2 * OWN_STALL;
        assert!(table.unidentified(woke).is_empty());
        assert_eq!(table.next_wakeup(), Some(woke + WINDOW));
        assert_eq!(table.unidentified(woke + WINDOW + OWN_STALL), vec![peer]);
    }
}
