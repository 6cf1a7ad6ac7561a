//! The swarm task's work in a private mesh: it keeps a connection to every member, and closes
//! guests' connections when their time is over.
//!
//! Each member has two dial schedules. The direct one runs until there is a direct connection. The
//! relayed one starts a little later and runs only while there is no connection at all.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;
use std::time::Duration;

use libp2p::swarm::ConnectionId;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::{Multiaddr, PeerId, mdns};

use crate::admission::deadlines::Deadlines;
use crate::behaviour::Behaviour;
use crate::clock::{self, Instant};
use crate::config::Config;
use crate::peers::address::is_relayed;
use crate::peers::address_book::{AddressBook, split_peer};
use crate::peers::directory::Direction;
use crate::peers::redial::{Redial, Target};
use crate::task::{DialContext, Task};

/// Maps each member of a private mesh to its published addresses.
pub type MemberAddresses = BTreeMap<PeerId, Vec<Multiaddr>>;

/// Time by which a direct dial precedes the first dial through a relay.
const DIRECT_HEAD_START: Duration = Duration::from_millis(400);
/// Interval between direct dials to a member that is connected through a relay.
const UPGRADE_EVERY: Duration = Duration::from_secs(15);
/// Number of relays tried per dial. They are picked at random.
const RELAYS_PER_DIAL: usize = 3;
/// All addresses of a member are dialled at once, so that outdated ones cause no delay.
const ADDRESSES_AT_ONCE: NonZeroU8 = NonZeroU8::MIN.saturating_add(23);
/// Maximum number of mDNS records. libp2p has no limit, so LAN discovery stops if a flood exceeds
/// this one.
const LAN_RECORDS_MAX: usize = 2_048;

/// The way in which a peer is dialled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Direct,
    Relayed,
}

/// The swarm task's state for a private mesh. It stays empty on a public network.
pub(crate) struct Members {
    published: MemberAddresses,
    /// Addresses from mDNS. They are unauthenticated, so they must not displace any other address.
    on_lan: AddressBook,
    relayed: Redial,
    pub(crate) deadlines: Deadlines,
}

impl Members {
    pub(crate) fn new(config: &Config, dial_time_limit: Duration) -> Self {
        Self {
            published: MemberAddresses::new(),
            on_lan: AddressBook::default(),
            relayed: Redial::new(
                DIRECT_HEAD_START,
                config.timing.redial_max,
                dial_time_limit,
                !config.seed,
            ),
            deadlines: Deadlines::default(),
        }
    }

    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        self.relayed
            .next_wakeup()
            .into_iter()
            .chain(self.deadlines.next_wakeup())
            .min()
    }
}

impl Task {
    /// Applies a new member list: dials new members and addresses, and stops redialling removed
    /// members.
    pub(crate) fn set_members(&mut self, mut members: MemberAddresses) {
        let now = clock::now();
        members.remove(self.swarm.local_peer_id());
        let before = std::mem::replace(&mut self.members.published, members.clone());
        for peer in before.keys().filter(|peer| !members.contains_key(peer)) {
            self.members.relayed.remove(peer);
            self.unreserve(*peer);
        }

        for (peer, addresses) in members {
            for address in &addresses {
                self.swarm
                    .behaviour_mut()
                    .inbound_slots
                    .expect_from(peer, address);
            }
            match before.get(&peer) {
                Some(known) => {
                    self.dial_new_addresses(
                        peer,
                        addresses
                            .into_iter()
                            .filter(|it| !known.contains(it))
                            .collect(),
                    );
                }
                None => {
                    self.reserve(peer, Vec::new());
                    let connected = self.table.is_connected(&peer).then_some(peer);
                    self.members.relayed.add(
                        now + DIRECT_HEAD_START,
                        Target::Peer(peer),
                        connected,
                        true,
                    );
                }
            }
        }

        self.members
            .deadlines
            .reclassify(now, |peer| self.hub.is_guest(peer));
    }

    pub(crate) fn on_members_time(&mut self, now: Instant) {
        for target in self.members.relayed.due(now) {
            if let Target::Peer(peer) = target {
                self.dial_relayed(now, peer);
            }
        }
        for id in self.members.deadlines.due(now) {
            self.count().guests_closed.one();
            self.swarm.close_connection(id);
        }
    }

    /// Dials a peer at all its direct addresses, unless such a dial is in progress.
    pub(crate) fn dial_direct(&mut self, peer: PeerId) {
        if self
            .dials
            .values()
            .any(|context| context.route == Some((peer, Route::Direct)))
        {
            return;
        }

        let published = self.members.published.get(&peer);
        let on_lan = published
            .map(|_| self.members.on_lan.of(&peer))
            .unwrap_or_default();
        let all = published
            .into_iter()
            .flatten()
            .cloned()
            .chain(on_lan)
            .chain(self.addresses_of(&peer));
        let addresses: BTreeSet<Multiaddr> = all.filter(|address| !is_relayed(address)).collect();

        if addresses.is_empty() {
            return self.retry_later(clock::now(), peer, Route::Direct);
        }
        self.dial_route(peer, Route::Direct, addresses.into_iter().collect());
    }

    /// Dials new addresses without waiting for a dial in progress, which may hang on an outdated
    /// address.
    fn dial_new_addresses(&mut self, peer: PeerId, mut addresses: Vec<Multiaddr>) {
        addresses.retain(|address| !is_relayed(address));
        let in_progress = self
            .dials
            .values()
            .filter(|context| context.route == Some((peer, Route::Direct)))
            .count();
        if !addresses.is_empty() && in_progress <= 1 && self.table.direct_address(&peer).is_none() {
            self.dial_route(peer, Route::Direct, addresses);
        }
    }

    fn dial_relayed(&mut self, now: Instant, peer: PeerId) {
        let mut circuits: Vec<Multiaddr> = self.relays.circuits().collect();
        if circuits.is_empty() {
            return self.retry_later(now, peer, Route::Relayed);
        }
        let first = self.rng.below(u64::try_from(circuits.len()).unwrap_or(0));
        circuits.rotate_left(usize::try_from(first).unwrap_or(0));
        circuits.truncate(RELAYS_PER_DIAL);
        self.dial_route(peer, Route::Relayed, circuits);
    }

    fn dial_route(&mut self, peer: PeerId, route: Route, addresses: Vec<Multiaddr>) {
        // Relays are tried in turn. Each fails immediately if the peer has no reservation there.
        let at_once = if route == Route::Direct {
            ADDRESSES_AT_ONCE
        } else {
            NonZeroU8::MIN
        };
        let options = DialOpts::peer_id(peer)
            .condition(PeerCondition::Always)
            .addresses(addresses);
        let context = DialContext {
            route: Some((peer, route)),
            ..DialContext::default()
        };
        self.dial(
            options.override_dial_concurrency_factor(at_once).build(),
            context,
        );
    }

    /// Schedules the next dial after a failure.
    pub(crate) fn retry_later(&mut self, now: Instant, peer: PeerId, route: Route) {
        match route {
            Route::Relayed => self.members.relayed.failed(now, &Target::Peer(peer)),
            Route::Direct if self.table.is_connected(&peer) => {
                self.redial.reschedule(now + UPGRADE_EVERY, peer)
            }
            Route::Direct => self.redial.failed(now, &Target::Peer(peer)),
        }
    }

    pub(crate) fn on_private_connection(
        &mut self,
        peer: PeerId,
        id: ConnectionId,
        direction: Direction,
    ) {
        let now = clock::now();
        // An outbound guest connection gets more time. This node dials a guest only to request
        // something, such as a snapshot.
        let guest_time_limit = if direction == Direction::Inbound {
            self.timing.guest_lifetime
        } else {
            self.timing.idle_connection
        };
        let is_guest = !self.swarm.behaviour().services.serves(id);
        if is_guest {
            tracing::debug!(time_limit = ?guest_time_limit, "peer is not a member; connected as a guest");
        }

        self.members
            .deadlines
            .established(id, peer, is_guest.then(|| now + guest_time_limit));

        // The peer's class may have changed since the handlers were chosen.
        self.members
            .deadlines
            .reclassify(now, |peer| self.hub.is_guest(peer));
        self.members.relayed.connected(peer, None);
        self.members.relayed.accepted(&peer);

        // The key proves membership, so there is no need to wait for identify. A peer that regards
        // this node as a guest would not answer it.
        self.verify(peer);
    }

    pub(crate) fn on_private_connection_closed(&mut self, peer: PeerId, id: ConnectionId) {
        self.members.deadlines.closed(id);
        if !self.table.is_connected(&peer) {
            let now = clock::now();
            self.members.relayed.disconnected(now, &peer);
            let jitter = Duration::from_millis(self.rng.below(100));
            self.redial
                .reschedule(now + self.timing.redial_first / 2 + jitter, peer);
        }
    }

    pub(crate) fn on_lan(&mut self, event: mdns::Event) {
        match event {
            mdns::Event::Discovered(found) => {
                let mut peers = BTreeSet::new();
                for (peer, address) in found {
                    self.members.on_lan.add(peer, split_peer(address).0);
                    if self.members.published.contains_key(&peer) {
                        peers.insert(peer);
                    }
                }
                for peer in peers {
                    self.dial_new_addresses(peer, self.members.on_lan.of(&peer));
                }
            }
            mdns::Event::Expired(lost) => {
                for (peer, address) in lost {
                    self.members.on_lan.remove(&peer, &split_peer(address).0);
                }
            }
        }

        let Behaviour {
            lan_ipv4, lan_ipv6, ..
        } = self.swarm.behaviour_mut();
        for lan in [lan_ipv4, lan_ipv6] {
            if lan
                .as_ref()
                .is_some_and(|mdns| mdns.discovered_nodes().len() > LAN_RECORDS_MAX)
            {
                tracing::warn!(
                    limit = LAN_RECORDS_MAX,
                    "too many mDNS records; LAN discovery is off until the node restarts"
                );
                *lan = None.into();
            }
        }
    }
}
