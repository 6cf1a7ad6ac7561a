//! Which connections find a place at this node: strangers leave some free, and validators always find one.

use std::collections::HashMap;
use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;

use libp2p::core::Endpoint;
use libp2p::core::transport::PortUse;
use libp2p::swarm::behaviour::{ConnectionClosed, ConnectionEstablished, ListenFailure};
use libp2p::swarm::{
    ConnectionDenied, ConnectionId, FromSwarm, NetworkBehaviour, THandler, THandlerInEvent, THandlerOutEvent, ToSwarm,
    dummy,
};
use libp2p::{Multiaddr, PeerId};

use crate::address::ip_of;
use crate::address_prefix::AddressPrefix;
use crate::clock::{self, Instant};
use crate::config::Limits;
use crate::known_hosts::KnownHosts;
use crate::remote::{Remote, Standing, Standings, is_range};
use crate::shares::{Pool, Shares};

/// Of the places for inbound connections, strangers of one address range have one in so many; and so have handshakes of one range.
const RANGE_PART: usize = 8;
/// Handshakes begun by one address range in a minute: each takes a processor for a moment.
const HANDSHAKES_PER_MINUTE: usize = 240;
/// And by this machine, whose address a whole local network has.
const LOCAL_HANDSHAKES_PER_MINUTE: usize = 6_000;
const MINUTE: Duration = Duration::from_secs(60);
/// One in so many is kept for registered nodes.
const MEMBERS_PART: usize = 4;

/// Why a connection was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NoPlace {
    #[error("too many handshakes, in all or with this address range")]
    Handshakes,
    #[error("no place left for a connection of this peer or its address range")]
    Connections,
}

/// Inbound connections, by where they come from.
#[derive(Debug)]
struct Places {
    /// For each standing.
    handshakes_max: usize,
    shares: Shares,
    handshakes: HashMap<ConnectionId, (Standing, AddressPrefix)>,
    /// Since when the minute runs, and what it has seen.
    minute: Option<Instant>,
    of_minute: HashMap<(Standing, AddressPrefix), usize>,
    connections: HashMap<ConnectionId, (PeerId, AddressPrefix)>,
}

impl Places {
    fn new(limits: &Limits) -> Self {
        let (inbound, handshakes) = (size(limits.inbound_max), size(limits.pending_inbound_max));
        let of_strangers = inbound.saturating_sub(inbound / MEMBERS_PART).max(1);
        Self {
            handshakes_max: handshakes,
            // A peer's own connections are counted in both directions, elsewhere.
            shares: Shares {
                of_peer: usize::MAX,
                of_range: (inbound / RANGE_PART).max(1),
                of_strangers,
                of_all: inbound,
            },
            handshakes: HashMap::new(),
            minute: None,
            of_minute: HashMap::new(),
            connections: HashMap::new(),
        }
    }

    /// Takes one of the places that are for everybody, or else one kept for the `standing` that its address is known to have.
    fn on_handshake(
        &mut self,
        now: Instant,
        id: ConnectionId,
        prefix: AddressPrefix,
        standing: impl FnOnce() -> Standing,
    ) -> Result<(), NoPlace> {
        if self.minute.is_none_or(|since| now.saturating_duration_since(since) >= MINUTE) {
            self.minute = Some(now);
            self.of_minute.clear();
        }
        self.begin(id, Standing::Stranger, prefix).or_else(|_| self.begin(id, standing(), prefix))
    }

    fn begin(&mut self, id: ConnectionId, kept_for: Standing, prefix: AddressPrefix) -> Result<(), NoPlace> {
        let (at_once_max, in_minute_max) = match (is_range(prefix), kept_for) {
            (false, _) => (usize::MAX, LOCAL_HANDSHAKES_PER_MINUTE),
            // Registering is cheap, address ranges are not.
            (true, Standing::Member) => (1, HANDSHAKES_PER_MINUTE),
            (true, _) => ((self.handshakes_max / RANGE_PART).max(1), HANDSHAKES_PER_MINUTE),
        };
        let alike = || self.handshakes.values().filter(|(standing, _)| *standing == kept_for);
        if alike().count() >= self.handshakes_max || alike().filter(|(_, of)| *of == prefix).count() >= at_once_max {
            return Err(NoPlace::Handshakes);
        }
        let in_minute = self.of_minute.entry((kept_for, prefix)).or_default();
        if *in_minute >= in_minute_max {
            return Err(NoPlace::Handshakes);
        }
        *in_minute = in_minute.saturating_add(1);
        self.handshakes.insert(id, (kept_for, prefix));
        Ok(())
    }

    /// Looks at all of them anew: who was a stranger when it came may be registered by now.
    fn on_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        prefix: AddressPrefix,
        standings: &Standings,
    ) -> Result<(), NoPlace> {
        self.handshakes.remove(&id);
        let mut pool = Pool::new(self.shares);
        let remote = |peer, prefix| Remote { peer, prefix, standing: standings.of(&peer) };
        self.connections.values().for_each(|(peer, prefix)| pool.add(&remote(*peer, *prefix), 1));
        if !pool.take(&remote(peer, prefix), 1) {
            return Err(NoPlace::Connections);
        }
        self.connections.insert(id, (peer, prefix));
        Ok(())
    }

    fn on_end(&mut self, id: &ConnectionId) {
        self.handshakes.remove(id);
        self.connections.remove(id);
    }
}

fn size(limit: u32) -> usize {
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// Refuses inbound connections that find no place.
pub(crate) struct Behaviour {
    places: Places,
    hosts: KnownHosts,
    standings: Standings,
}

impl Behaviour {
    pub(crate) fn new(limits: &Limits, standings: Standings) -> Self {
        Self { places: Places::new(limits), hosts: KnownHosts::default(), standings }
    }

    /// Handshakes from this host may be that peer's.
    pub(crate) fn expect_from(&mut self, peer: PeerId, address: &Multiaddr) {
        if let Some(host) = ip_of(address) {
            self.hosts.note(peer, host, &self.standings);
        }
    }
}

impl NetworkBehaviour for Behaviour {
    type ConnectionHandler = dummy::ConnectionHandler;
    type ToSwarm = Infallible;

    fn handle_pending_inbound_connection(
        &mut self,
        id: ConnectionId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<(), ConnectionDenied> {
        let standing = || ip_of(remote).map_or(Standing::Stranger, |host| self.hosts.standing(host, &self.standings));
        self.places.on_handshake(clock::now(), id, AddressPrefix::of(remote), standing).map_err(ConnectionDenied::new)
    }

    fn handle_established_inbound_connection(
        &mut self,
        id: ConnectionId,
        peer: PeerId,
        _: &Multiaddr,
        remote: &Multiaddr,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        self.places
            .on_connection(id, peer, AddressPrefix::of(remote), &self.standings)
            .map_err(ConnectionDenied::new)?;
        Ok(dummy::ConnectionHandler)
    }

    fn handle_established_outbound_connection(
        &mut self,
        _: ConnectionId,
        _: PeerId,
        _: &Multiaddr,
        _: Endpoint,
        _: PortUse,
    ) -> Result<THandler<Self>, ConnectionDenied> {
        Ok(dummy::ConnectionHandler)
    }

    fn on_swarm_event(&mut self, event: FromSwarm<'_>) {
        // At the end, too: a newcomer comes as a stranger.
        if let FromSwarm::ConnectionEstablished(ConnectionEstablished { peer_id, endpoint, .. })
        | FromSwarm::ConnectionClosed(ConnectionClosed { peer_id, endpoint, .. }) = event
            && !endpoint.is_relayed()
            && self.standings.of(&peer_id) > Standing::Stranger
        {
            self.expect_from(peer_id, endpoint.get_remote_address());
        }
        match event {
            FromSwarm::ConnectionClosed(ConnectionClosed { connection_id, .. })
            | FromSwarm::ListenFailure(ListenFailure { connection_id, .. }) => self.places.on_end(&connection_id),
            _ => {}
        }
    }

    fn on_connection_handler_event(&mut self, _: PeerId, _: ConnectionId, event: THandlerOutEvent<Self>) {
        match event {}
    }

    fn poll(&mut self, _: &mut Context<'_>) -> Poll<ToSwarm<Self::ToSwarm, THandlerInEvent<Self>>> {
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::{Arc, Mutex};

    use super::*;

    /// Standings that change: whoever is in the set is registered.
    fn registered() -> (Arc<Mutex<BTreeSet<PeerId>>>, Standings) {
        let members: Arc<Mutex<BTreeSet<PeerId>>> = Arc::default();
        let known = Arc::clone(&members);
        let is_known = move |peer: &PeerId| known.lock().unwrap().contains(peer);
        (members, Standings::new(move |peer| if is_known(peer) { Standing::Member } else { Standing::Stranger }))
    }

    #[test]
    fn strangers_of_one_range_take_few_places_and_all_of_them_leave_some_to_members() {
        let (members, standings) = registered();
        let mut places = Places::new(&Limits { inbound_max: 48, pending_inbound_max: 64, ..Limits::default() });
        let mut ids = (0..).map(ConnectionId::new_unchecked);
        let mut connect = |peer, range| {
            let id = ids.next().unwrap();
            places.on_handshake(clock::now(), id, AddressPrefix::V4([range; 3]), Standing::default).unwrap();
            places.on_connection(id, peer, AddressPrefix::V4([range; 3]), &standings).is_ok()
        };
        assert_eq!((0..99).filter(|_| connect(PeerId::random(), 1)).count(), 6);
        assert_eq!((2..99).filter(|range| connect(PeerId::random(), *range)).count(), 30);
        let member = PeerId::random();
        members.lock().unwrap().insert(member);
        assert!(connect(member, 1), "a place was kept");
        // One of those that came as strangers: its place is a member's now.
        let late = PeerId::random();
        assert!(!connect(late, 200));
        let first = places.connections.values().next().unwrap().0;
        members.lock().unwrap().insert(first);
        let id = ConnectionId::new_unchecked(10_000);
        assert!(places.on_connection(id, late, AddressPrefix::V4([200; 3]), &standings).is_ok());
    }

    #[test]
    fn handshakes_of_one_range_leave_room_for_others_and_are_not_endless() {
        let mut places = Places::new(&Limits { pending_inbound_max: 32, ..Limits::default() });
        let (t, one, other) = (clock::now(), AddressPrefix::V4([1; 3]), AddressPrefix::V4([2; 3]));
        let mut begin = |id, at, prefix| {
            places.on_handshake(at, ConnectionId::new_unchecked(id), prefix, Standing::default).is_ok()
        };
        assert_eq!((0..32).filter(|id| begin(*id, t, one)).count(), 4);
        assert!(begin(40, t, other));
        assert!((50..70).all(|id| begin(id, t, AddressPrefix::Other)), "this machine is no range");
        let mut quick = |at| {
            let mut begun = 0;
            while places.on_handshake(at, ConnectionId::new_unchecked(1_000), other, Standing::default).is_ok() {
                places.on_end(&ConnectionId::new_unchecked(1_000));
                begun += 1;
            }
            begun
        };
        assert_eq!((quick(t), quick(t + MINUTE)), (HANDSHAKES_PER_MINUTE - 1, HANDSHAKES_PER_MINUTE));
    }

    #[test]
    fn ranges_that_take_all_handshakes_shut_out_neither_members_nor_validators() {
        let mut places = Places::new(&Limits { pending_inbound_max: 64, ..Limits::default() });
        let mut ids = (0..).map(ConnectionId::new_unchecked);
        let mut flood = |ranges: std::ops::Range<u8>, standing| {
            let tries = ranges.flat_map(|range| [AddressPrefix::V4([10, 0, range]); 20]);
            tries
                .filter(|from| places.on_handshake(clock::now(), ids.next().unwrap(), *from, || standing).is_ok())
                .count()
        };
        assert_eq!((flood(0..8, Standing::Stranger), flood(8..200, Standing::Stranger)), (64, 0));
        assert_eq!((flood(0..8, Standing::Member), flood(8..200, Standing::Member)), (8, 56));
        assert_eq!(flood(0..1, Standing::Validator), 8, "even from the attackers' range");
    }
}
