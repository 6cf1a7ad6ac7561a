//! Circuit relay v2 (<https://github.com/libp2p/specs/blob/master/relay/circuit-v2.md>): the limits
//! of the relay server, and this node's reservations on other relays.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::time::Duration;

use libp2p::core::transport::ListenerId;
use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId, relay};

use crate::clock::Instant;
use crate::config::Config;
use crate::peers::address_book::split_peer;
use crate::peers::connection_plan::ConnectionPlan;
use crate::peers::remote::PeerClass;

/// Burst size of the per-peer token bucket for opening circuits on a public network.
/// `CIRCUIT_EVERY` is its refill interval.
const CIRCUITS_IN_BURST: NonZeroU32 = NonZeroU32::MIN.saturating_add(63);
const CIRCUIT_EVERY: Duration = Duration::from_secs(1);
/// Delay before retrying a refused or lost reservation.
const RESERVE_AGAIN: Duration = Duration::from_secs(1);

/// The limits of a relay. They apply separately to libp2p's circuits and to bulk circuits.
pub(crate) struct CircuitLimits {
    pub(crate) of_all: usize,
    pub(crate) of_peer: usize,
    /// Maximum number of bulk circuits that one peer opens per minute.
    pub(crate) per_minute: usize,
    pub(crate) duration: Duration,
    pub(crate) bytes: Option<u64>,
}

impl CircuitLimits {
    /// The limits on a public network. The byte limit is enough for dozens of maximum-size tasks.
    const PUBLIC: Self = Self {
        of_all: 512,
        of_peer: 16,
        per_minute: 60,
        duration: Duration::from_secs(1_800),
        bytes: Some(64 << 20),
    };
    /// Allows a circuit between every pair of members, for as long as both run.
    const PRIVATE: Self = Self {
        of_all: 4_096,
        of_peer: 128,
        per_minute: usize::MAX,
        duration: Duration::from_secs(365 * 86_400),
        bytes: None,
    };

    pub(crate) const fn of(config: &Config) -> Self {
        if config.is_membership_closed {
            Self::PRIVATE
        } else {
            Self::PUBLIC
        }
    }
}

/// Builds a relay server that serves only registered nodes. It is disabled unless this node is
/// configured as a relay.
pub(crate) fn server(config: &Config) -> relay::Behaviour {
    let members_only = || -> Box<dyn relay::RateLimiter> {
        let classifier = config.classifier.clone();
        Box::new(move |peer, _: &Multiaddr, _| classifier.of(&peer) >= PeerClass::Member)
    };

    let circuits = CircuitLimits::of(config);
    let mut limits = relay::Config {
        // No limit is needed here. Each reservation needs a connection, and connections are already
        // limited per peer class.
        max_reservations: usize::MAX,
        reservation_rate_limiters: vec![members_only()],
        max_circuits: circuits.of_all,
        max_circuits_per_peer: circuits.of_peer,
        max_circuit_duration: circuits.duration,
        // 0 means no limit.
        max_circuit_bytes: circuits.bytes.unwrap_or(0),
        circuit_src_rate_limiters: vec![members_only()],
        ..relay::Config::default()
    };
    if !config.is_membership_closed {
        limits = limits.circuit_src_per_peer(CIRCUITS_IN_BURST, CIRCUIT_EVERY);
    }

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
        let is_known = lost.is_some();
        if let Some((_, reservation)) = lost {
            *reservation = Reservation::DueAt(now + RESERVE_AGAIN);
        }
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
