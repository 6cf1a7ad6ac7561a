//! Circuit relay v2 (<https://github.com/libp2p/specs/blob/master/relay/circuit-v2.md>): the limits
//! of the relay server, and this node's reservations on other relays.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId, relay};

use crate::address_book::split_peer;
use crate::clock::Instant;
use crate::config::Config;
use crate::connection_plan::ConnectionPlan;
use crate::remote::PeerClass;

/// Maximum total number of circuits on a relay.
const CIRCUITS_MAX: usize = 512;
const CIRCUITS_OF_PEER_MAX: usize = 16;
/// Maximum lifetime of a circuit. The byte limit below is enough for dozens of maximum-size tasks.
const CIRCUIT_DURATION_MAX: Duration = Duration::from_secs(1_800);
const CIRCUIT_BYTES_MAX: u64 = 64 << 20;
/// Burst size of the per-peer token bucket for opening circuits. `CIRCUIT_EVERY` is its refill
/// interval.
const CIRCUITS_IN_BURST: NonZeroU32 = NonZeroU32::MIN.saturating_add(63);
const CIRCUIT_EVERY: Duration = Duration::from_secs(1);
/// Limits in a private mesh. They allow a circuit between every pair of members, for as long as
/// both run.
const PRIVATE_CIRCUITS_MAX: usize = 4_096;
const PRIVATE_CIRCUITS_OF_PEER_MAX: usize = 128;
const PRIVATE_CIRCUIT_DURATION_MAX: Duration = Duration::from_secs(365 * 86_400);
/// Delay before retrying a refused or lost reservation.
const RESERVE_AGAIN: Duration = Duration::from_secs(1);

/// Builds a relay server that serves only registered nodes. It is disabled unless this node is
/// configured as a relay.
pub(crate) fn server(config: &Config) -> relay::Behaviour {
    let members_only = || -> Box<dyn relay::RateLimiter> {
        let classifier = config.classifier.clone();
        Box::new(move |peer, _: &Multiaddr, _| classifier.of(&peer) >= PeerClass::Member)
    };
    let limits = relay::Config {
        // No limit is needed here. Each reservation needs a connection, and connections are already
        // limited per peer class.
        max_reservations: usize::MAX,
        reservation_rate_limiters: vec![members_only()],
        max_circuits: CIRCUITS_MAX,
        max_circuits_per_peer: CIRCUITS_OF_PEER_MAX,
        max_circuit_duration: CIRCUIT_DURATION_MAX,
        max_circuit_bytes: CIRCUIT_BYTES_MAX,
        circuit_src_rate_limiters: vec![members_only()],
        ..relay::Config::default()
    };
    let limits = if config.is_membership_closed {
        relay::Config {
            max_circuits: PRIVATE_CIRCUITS_MAX,
            max_circuits_per_peer: PRIVATE_CIRCUITS_OF_PEER_MAX,
            max_circuit_duration: PRIVATE_CIRCUIT_DURATION_MAX,
            // 0 means no limit.
            max_circuit_bytes: 0,
            ..limits
        }
    } else {
        limits.circuit_src_per_peer(CIRCUITS_IN_BURST, CIRCUIT_EVERY)
    };
    let mut relay = relay::Behaviour::new(config.keypair.public().to_peer_id(), limits);
    let is_enabled = config.is_relay || config.is_membership_closed;
    relay.set_status(Some(if is_enabled {
        relay::Status::Enable
    } else {
        relay::Status::Disable
    }));
    relay
}

/// Returns the circuit address of a relay that listens at `address`.
pub(crate) fn circuit_through(relay: PeerId, address: Multiaddr) -> Multiaddr {
    split_peer(address)
        .0
        .with(Protocol::P2p(relay))
        .with(Protocol::P2pCircuit)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reservation {
    DueAt(Instant),
    /// The reservation is pending or granted. In both cases it ends when the listener closes.
    Listening(ListenerId),
}

/// The connected relays. On a public network only bootstrap nodes and the relays of the plan are
/// trusted, because an unknown peer could drop the relayed traffic.
///
/// In a private mesh a node reserves at every directly connected member, without a reachability
/// check: an address that one member can dial may be useless to a member on another network.
#[derive(Debug)]
pub(crate) struct Relays {
    is_membership_closed: bool,
    bootstrap: BTreeSet<PeerId>,
    leaves_bootstrap: bool,
    planned: BTreeSet<PeerId>,
    /// Maps each relay to its circuit address and reservation state.
    connected: BTreeMap<PeerId, (Multiaddr, Reservation)>,
    pub(crate) wants_reservations: bool,
}

impl Relays {
    pub(crate) fn new(config: &Config) -> Self {
        let bootstrap = config
            .bootstrap
            .iter()
            .filter_map(|address| split_peer(address.clone()).1)
            .collect();
        Self {
            is_membership_closed: config.is_membership_closed,
            bootstrap,
            leaves_bootstrap: false,
            planned: BTreeSet::new(),
            connected: BTreeMap::new(),
            wants_reservations: config.is_membership_closed,
        }
    }

    /// Follows a new plan. A reservation at a relay that is no longer trusted ends with the
    /// connection.
    pub(crate) fn follow(&mut self, plan: &ConnectionPlan) {
        self.planned.clone_from(&plan.relays);
        self.leaves_bootstrap = plan.leaves_bootstrap;
        self.forget_untrusted();
    }

    fn is_trusted(&self, peer: &PeerId) -> bool {
        self.is_membership_closed
            || self.planned.contains(peer)
            || (!self.leaves_bootstrap && self.bootstrap.contains(peer))
    }

    fn forget_untrusted(&mut self) {
        let mut connected = std::mem::take(&mut self.connected);
        connected.retain(|peer, (_, state)| {
            self.is_trusted(peer) || matches!(state, Reservation::Listening(_))
        });
        self.connected = connected;
    }

    /// Records an identified peer. `address` is the remote address of its connection. A relay of
    /// the plan need not advertise the protocol yet, because it may learn its role a moment later.
    pub(crate) fn identified(
        &mut self,
        now: Instant,
        peer: PeerId,
        address: Multiaddr,
        is_advertised: bool,
    ) {
        if self.planned.contains(&peer) || (is_advertised && self.is_trusted(&peer)) {
            self.connected
                .entry(peer)
                .or_insert_with(|| (circuit_through(peer, address), Reservation::DueAt(now)));
        }
    }

    pub(crate) fn disconnected(&mut self, peer: &PeerId) {
        self.connected.remove(peer);
    }

    /// Returns the relay circuit addresses, for reaching peers that cannot be dialled directly.
    pub(crate) fn circuits(&self) -> impl Iterator<Item = Multiaddr> {
        self.connected.values().map(|(circuit, _)| circuit.clone())
    }

    /// Requests the reservations that are due, by listening on their circuit addresses.
    pub(crate) fn reserve(
        &mut self,
        now: Instant,
        mut listen: impl FnMut(Multiaddr) -> Option<ListenerId>,
    ) {
        for (circuit, reservation) in self.connected.values_mut() {
            if self.wants_reservations
                && matches!(*reservation, Reservation::DueAt(at) if at <= now)
            {
                let later = Reservation::DueAt(now + RESERVE_AGAIN);
                *reservation = match listen(circuit.clone()) {
                    Some(listener) => Reservation::Listening(listener),
                    None => later,
                };
            }
        }
    }

    /// Handles a closed listener. Returns `true` if it belonged to a reservation.
    pub(crate) fn listener_closed(&mut self, now: Instant, id: ListenerId) -> bool {
        let lost = self
            .connected
            .values_mut()
            .find(|(_, reservation)| *reservation == Reservation::Listening(id));
        let is_known = lost
            .map(|(_, reservation)| *reservation = Reservation::DueAt(now + RESERVE_AGAIN))
            .is_some();
        self.forget_untrusted();
        is_known
    }

    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        let due = self
            .connected
            .values()
            .filter_map(|(_, reservation)| match reservation {
                Reservation::DueAt(at) if self.wants_reservations => Some(*at),
                _ => None,
            });
        due.min()
    }
}
