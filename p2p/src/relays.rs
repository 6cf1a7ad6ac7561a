//! Circuit relays (<https://github.com/libp2p/specs/blob/master/relay/circuit-v2.md>): what one carries, and at which this node has a
//! reservation.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId, relay};

use crate::book::split_peer;
use crate::clock::Instant;
use crate::config::Config;
use crate::remote::Standing;

/// Circuits of a relay, and of one peer at it.
const CIRCUITS_MAX: usize = 512;
const CIRCUITS_OF_PEER_MAX: usize = 16;
/// A circuit ends after so long or so much: room for dozens of the largest tasks.
const CIRCUIT_DURATION_MAX: Duration = Duration::from_secs(1_800);
const CIRCUIT_BYTES_MAX: u64 = 64 << 20;
/// A peer may open so many circuits at once, and then one so often.
const CIRCUITS_IN_BURST: NonZeroU32 = NonZeroU32::MIN.saturating_add(63);
const CIRCUIT_EVERY: Duration = Duration::from_secs(1);
/// From a reservation that was refused or lost to the next try.
const RESERVE_AGAIN: Duration = Duration::from_secs(1);

/// A relay for registered nodes.
pub(crate) fn server(config: &Config) -> relay::Behaviour {
    let members_only = || -> Box<dyn relay::RateLimiter> {
        let standings = config.standings.clone();
        Box::new(move |peer, _: &Multiaddr, _| standings.of(&peer) >= Standing::Member)
    };
    let limits = relay::Config {
        // A reservation lives on a connection, and those are bounded and shared out.
        max_reservations: usize::MAX,
        reservation_rate_limiters: vec![members_only()],
        max_circuits: CIRCUITS_MAX,
        max_circuits_per_peer: CIRCUITS_OF_PEER_MAX,
        max_circuit_duration: CIRCUIT_DURATION_MAX,
        max_circuit_bytes: CIRCUIT_BYTES_MAX,
        circuit_src_rate_limiters: vec![members_only()],
        ..relay::Config::default()
    };
    let limits = limits.circuit_src_per_peer(CIRCUITS_IN_BURST, CIRCUIT_EVERY);
    let mut relay = relay::Behaviour::new(config.keypair.public().to_peer_id(), limits);
    relay.set_status(Some(relay::Status::Enable));
    relay
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reservation {
    DueAt(Instant),
    /// Asked for or granted: either ends when its listener closes.
    Listening(ListenerId),
}

/// The connected relays. Only bootstrap nodes count as such: a stranger who offered it could swallow what it is given.
#[derive(Debug)]
pub(crate) struct Relays {
    trusted: BTreeSet<PeerId>,
    /// The circuit address of each.
    connected: BTreeMap<PeerId, (Multiaddr, Reservation)>,
    pub(crate) wants_reservations: bool,
}

impl Relays {
    pub(crate) fn new(bootstrap: &[Multiaddr]) -> Self {
        let trusted = bootstrap.iter().filter_map(|address| split_peer(address.clone()).1).collect();
        Self { trusted, connected: BTreeMap::new(), wants_reservations: false }
    }

    /// A peer that is connected at `address` says that it relays.
    pub(crate) fn offered(&mut self, now: Instant, peer: PeerId, address: Multiaddr) {
        if self.trusted.contains(&peer) {
            let circuit = address.with(Protocol::P2p(peer)).with(Protocol::P2pCircuit);
            self.connected.entry(peer).or_insert((circuit, Reservation::DueAt(now)));
        }
    }

    pub(crate) fn disconnected(&mut self, peer: &PeerId) {
        self.connected.remove(peer);
    }

    /// Where a peer may be found that takes no connections.
    pub(crate) fn circuits(&self) -> impl Iterator<Item = Multiaddr> {
        self.connected.values().map(|(circuit, _)| circuit.clone())
    }

    /// Asks for the reservations that are due, by listening at their circuit addresses.
    pub(crate) fn reserve(&mut self, now: Instant, mut listen: impl FnMut(Multiaddr) -> Option<ListenerId>) {
        for (circuit, reservation) in self.connected.values_mut() {
            if self.wants_reservations && matches!(*reservation, Reservation::DueAt(at) if at <= now) {
                let later = Reservation::DueAt(now + RESERVE_AGAIN);
                *reservation = listen(circuit.clone()).map_or(later, Reservation::Listening);
            }
        }
    }

    /// A listener closed; true if it was a reservation's.
    pub(crate) fn listener_closed(&mut self, now: Instant, id: ListenerId) -> bool {
        let lost = self.connected.values_mut().find(|(_, reservation)| *reservation == Reservation::Listening(id));
        lost.map(|(_, reservation)| *reservation = Reservation::DueAt(now + RESERVE_AGAIN)).is_some()
    }

    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        let due = self.connected.values().filter_map(|(_, reservation)| match reservation {
            Reservation::DueAt(at) if self.wants_reservations => Some(*at),
            _ => None,
        });
        due.min()
    }
}
