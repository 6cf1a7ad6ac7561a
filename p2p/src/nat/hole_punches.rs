//! Sans-IO state of hole punching: this node's observed addresses, the retry schedule and the
//! limits.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use libp2p::PeerId;
use libp2p::swarm::ConnectionId;
use mesh30k_backoff::Backoff;

use super::dcutr::{ADDRESSES_MAX, is_private};
use crate::clock::Instant;
use crate::peers::address_prefix::AddressPrefix;
use crate::peers::remote::{PeerClass, Remote};
use crate::rate_limit::{Permit, RateLimit, RateLimitError, RateLimits};

/// Delay after a failed attempt. Attempts never stop, because either node may move to a network
/// whose NAT allows hole punching.
const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(600));
/// Limits on the attempts with one peer and with all peers, whichever side starts them. Each
/// attempt dials one address that the peer names, which may be a third party's.
const OF_PEER: RateLimit = RateLimit {
    name: "hole punch",
    from: PeerClass::Member,
    per_minute: 12,
    at_once: 1,
};
const OF_ALL: RateLimit = RateLimit {
    name: "all hole punches",
    from: PeerClass::Member,
    per_minute: 240,
    at_once: 16,
};

/// The right to make one attempt. Hold it until the dial has ended.
pub(crate) type Permits = [Permit; 2];

#[derive(Debug, Default)]
struct PunchSchedule {
    attempts: u32,
    /// The attempts that got as far as a dial.
    dials: u32,
    due: Option<Instant>,
}

/// The state of hole punching with all peers.
#[derive(Debug, Default)]
pub(crate) struct HolePunches {
    /// This node's address, as the member at the other end of each direct connection sees it.
    observed: BTreeMap<ConnectionId, SocketAddr>,
    /// The retry schedule for each peer that has a relay circuit. It is kept while the circuit
    /// exists, so a direct connection that closes at once does not reset the backoff.
    plans: BTreeMap<PeerId, PunchSchedule>,
    limits: RateLimits,
}

impl HolePunches {
    pub(crate) fn observe(&mut self, id: ConnectionId, socket: SocketAddr) {
        self.observed.insert(id, socket);
    }

    pub(crate) fn connection_closed(&mut self, id: ConnectionId) {
        self.observed.remove(&id);
    }

    /// Returns the addresses to offer, the most often observed first. A private address among
    /// `interfaces` was observed from this node's own LAN, where no hole is needed.
    pub(crate) fn own_addresses(&self, interfaces: &[IpAddr]) -> Vec<SocketAddr> {
        let is_on_lan = |ip: IpAddr| is_private(ip) && interfaces.contains(&ip);
        let mut witnesses = BTreeMap::<SocketAddr, usize>::new();
        for socket in self
            .observed
            .values()
            .filter(|socket| !is_on_lan(socket.ip()))
        {
            *witnesses.entry(*socket).or_default() += 1;
        }

        let mut sockets: Vec<SocketAddr> = witnesses.keys().copied().collect();
        sockets.sort_by_key(|socket| Reverse(witnesses.get(socket)));
        sockets.truncate(ADDRESSES_MAX);
        sockets
    }

    /// Schedules the next attempt with a peer that has a circuit, or cancels it. The first attempt
    /// is due at once.
    pub(crate) fn plan(&mut self, now: Instant, peer: PeerId, is_wanted: bool) {
        let plan = self.plans.entry(peer).or_default();
        let delay = match plan.attempts {
            0 => Duration::ZERO,
            attempts => RETRY.delay(attempts - 1),
        };
        plan.due = if is_wanted {
            Some(plan.due.unwrap_or(now + delay))
        } else {
            None
        };
    }

    pub(crate) fn dialled(&mut self, peer: &PeerId) {
        if let Some(plan) = self.plans.get_mut(peer) {
            plan.dials = plan.dials.saturating_add(1);
        }
    }

    pub(crate) fn forget(&mut self, peer: &PeerId) {
        self.plans.remove(peer);
    }

    /// Counts an attempt for each peer that is due, and returns these peers with their number of
    /// earlier dials. Call [`Self::plan`] after each attempt.
    pub(crate) fn begin_due_attempts(&mut self, now: Instant) -> Vec<(PeerId, u32)> {
        let mut due = Vec::new();
        for (peer, plan) in &mut self.plans {
            if plan.due.take_if(|at| *at <= now).is_some() {
                due.push((*peer, plan.dials));
                plan.attempts = plan.attempts.saturating_add(1);
            }
        }
        due
    }

    pub(crate) fn next_wakeup(&self) -> Option<Instant> {
        self.plans.values().filter_map(|plan| plan.due).min()
    }

    /// Applies the limits to an attempt between `local` and `peer`.
    pub(crate) fn admit(
        &self,
        local: PeerId,
        peer: PeerId,
        class: PeerClass,
    ) -> Result<Permits, RateLimitError> {
        // A validator gets no higher limit, and a circuit has no address prefix.
        let remote = Remote {
            peer,
            prefix: AddressPrefix::Other,
            class: class.min(PeerClass::Member),
        };
        Ok([
            self.limits.admit(&OF_PEER, remote)?,
            self.limits.admit(
                &OF_ALL,
                Remote {
                    peer: local,
                    ..remote
                },
            )?,
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock;

    #[test]
    fn only_members_cause_dials_and_only_a_bounded_number() {
        let punches = HolePunches::default();
        let local = PeerId::random();
        let admitted = |peer, class| {
            (0..100)
                .filter(|_| punches.admit(local, peer, class).is_ok())
                .count()
        };
        assert_eq!(admitted(PeerId::random(), PeerClass::Unregistered), 0);
        assert_eq!(admitted(PeerId::random(), PeerClass::Validator), 12);
        let sybils: usize = (0..100)
            .map(|_| admitted(PeerId::random(), PeerClass::Member))
            .sum();
        assert_eq!(12 + sybils, 240);

        let punches = HolePunches::default();
        let held = (0..100).filter_map(|_| {
            punches
                .admit(local, PeerId::random(), PeerClass::Member)
                .ok()
        });
        assert_eq!(held.collect::<Vec<_>>().len(), 16);
    }

    #[test]
    fn retries_slow_down_even_if_a_direct_connection_flickers() {
        let mut punches = HolePunches::default();
        let peer = PeerId::random();
        let mut now = clock::now();
        let mut pauses_ms = Vec::new();
        for earlier in 0..20 {
            punches.plan(now, peer, false);
            assert_eq!(punches.next_wakeup(), None);
            punches.plan(now, peer, true);
            let due = punches.next_wakeup().unwrap();
            assert_eq!(punches.begin_due_attempts(due), [(peer, earlier)]);
            punches.dialled(&peer);
            pauses_ms.push((due - now).as_millis());
            now = due;
        }
        assert_eq!(
            (&pauses_ms[..4], pauses_ms[19]),
            (&[0, 50, 100, 200][..], 600_000)
        );
    }

    #[test]
    fn offers_what_most_members_see_from_outside_the_lan() {
        let public: SocketAddr = "203.0.113.9:40000".parse().unwrap();
        let lan: SocketAddr = "192.168.1.2:7430".parse().unwrap();
        let lies = (1..9).map(|port| SocketAddr::from(([198, 51, 100, 1], port)));
        let mut punches = HolePunches::default();
        for (id, socket) in [public, public, lan, lan, lan]
            .into_iter()
            .chain(lies)
            .enumerate()
        {
            punches.observe(ConnectionId::new_unchecked(id), socket);
        }
        let offered = punches.own_addresses(&[lan.ip()]);
        assert_eq!(
            (offered[0], offered.len(), offered.contains(&lan)),
            (public, ADDRESSES_MAX, false)
        );
        for id in 0..2 {
            punches.connection_closed(ConnectionId::new_unchecked(id));
        }
        assert!(!punches.own_addresses(&[lan.ip()]).contains(&public));
    }
}
