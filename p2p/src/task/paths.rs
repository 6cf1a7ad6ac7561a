//! The swarm task's work on relayed peers: it tries hole punching, and switches to a direct
//! connection.
//!
//! The node that accepted the circuit initiates each attempt. Both nodes dial, but the initiator
//! then takes the listener's part in the handshake, so the direct connection has the same direction
//! as the circuit.
//!
//! New streams take the direct connection. Lanes move to it by themselves, and the circuit closes
//! once it has no streams left, so the switch loses nothing.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use libp2p::swarm::ConnectionId;
use libp2p::swarm::dial_opts::{DialOpts, PeerCondition};
use libp2p::{Multiaddr, PeerId};
use mesh30k_backoff::SplitMix;

use crate::clock::{self, Instant};
use crate::logging::peer_span;
use crate::nat::dcutr::{self, ExchangeError};
use crate::nat::hole_punches::Permits;
use crate::peers::address::{ip_of, is_relayed, tcp_address};
use crate::peers::remote::PeerClass;
use crate::streams::PeerStream;
use crate::task::{DialContext, Task};

/// Interval between checks of the circuits that a direct connection has replaced. The direct
/// connection must also be this old before the circuit is closed, because a peer at its connection
/// limit completes the handshake and then closes the connection.
const DRAIN_CHECK: Duration = Duration::from_millis(500);
/// Extra wait before every second dial of the initiator.
///
/// An earlier attempt may have left the responder's NAT open. If the initiator's dial then arrives
/// first, it reaches the responder's listener, and both ends wait for the other to begin the
/// handshake. The other dials keep the exact timing, which is needed if a NAT rejects an early
/// packet instead of dropping it.
const RESPONDER_HEAD_START: Duration = Duration::from_millis(200);

/// The result of an exchange of addresses.
pub(crate) struct Exchanged {
    peer: PeerId,
    is_initiator: bool,
    target: Result<SocketAddr, ExchangeError>,
    permits: Permits,
}

impl Task {
    /// Updates stream routing and the hole punching schedule after a peer's connections have
    /// changed.
    pub(crate) fn choose_path(&mut self, now: Instant, peer: PeerId) {
        let has_circuit = self.table.has_circuit(&peer);
        let is_direct = self.table.direct_address(&peer).is_some();
        self.hub
            .streams
            .set_relayed(peer, has_circuit && !is_direct);
        if has_circuit && is_direct {
            self.next_drain_check.get_or_insert(now + DRAIN_CHECK);
        }
        if has_circuit {
            self.hole_punches
                .plan(now, peer, !is_direct && self.table.was_dialled_by(&peer));
        } else {
            self.hole_punches.forget(&peer);
        }
    }

    /// Records the address at which a peer sees this node.
    ///
    /// Uses the address exactly as observed. The address candidates from libp2p's identify
    /// substitute the listen port, which is wrong behind a NAT that changes ports.
    pub(crate) fn on_observed(&mut self, peer: PeerId, id: ConnectionId, address: &Multiaddr) {
        let Some(socket) = dcutr::remote_socket(address) else {
            return;
        };
        let is_witness =
            self.table.is_direct(&peer, id) && self.hub.classifier.of(&peer) >= PeerClass::Member;
        // A peer on the internet cannot observe a private address. Trusting such a report would let
        // the peer direct this node's dials at its LAN.
        let is_peer_public = self
            .table
            .direct_address(&peer)
            .and_then(ip_of)
            .is_some_and(|ip| !dcutr::is_private(ip));
        if is_witness && !(is_peer_public && dcutr::is_private(socket.ip())) {
            self.hole_punches.observe(id, socket);
        }
    }

    /// Returns this node's addresses and the permits for an attempt, or `None` if it cannot or may
    /// not make one.
    fn admit_punch(&self, peer: PeerId) -> Option<(Vec<SocketAddr>, Permits)> {
        let interfaces: Vec<IpAddr> = self
            .swarm
            .listeners()
            .filter(|it| !is_relayed(it))
            .filter_map(ip_of)
            .collect();
        let own = self.hole_punches.own_addresses(&interfaces);
        // Without a listener, each dial would leave from another port.
        if own.is_empty() || interfaces.is_empty() || self.table.direct_address(&peer).is_some() {
            return None;
        }

        let permits = self
            .hole_punches
            .admit(self.hub.local, peer, self.hub.classifier.of(&peer));
        Some((
            own,
            permits
                .inspect_err(|_| self.count().hole_punches_refused.one())
                .ok()?,
        ))
    }

    /// Starts the attempts that are due.
    pub(crate) fn initiate_punches(&mut self, now: Instant) {
        for (peer, earlier_dials) in self.hole_punches.begin_due_attempts(now) {
            let Some((own, permits)) = self.admit_punch(peer) else {
                self.choose_path(now, peer);
                continue;
            };

            let hub = Arc::clone(&self.hub);
            let mut rng = SplitMix::new(self.rng.below(u64::MAX));
            let head_start = RESPONDER_HEAD_START * (earlier_dials % 2);
            self.await_exchange(peer, true, permits, async move {
                let stream = hub.streams.open(peer, dcutr::PROTOCOL).await?;
                let (target, until_dial) = dcutr::initiate(stream, &own, &mut rng).await?;
                tokio::time::sleep(until_dial + head_start).await;
                Ok(target)
            });
        }
    }

    /// Answers a peer's attempt, or declines it by dropping the stream.
    pub(crate) fn on_punch_offer(&mut self, peer: PeerId, stream: PeerStream) {
        if let Some((own, permits)) = self.admit_punch(peer) {
            let mut rng = SplitMix::new(self.rng.below(u64::MAX));
            self.await_exchange(peer, false, permits, async move {
                dcutr::respond(stream, &own, &mut rng).await
            });
        }
    }

    fn await_exchange(
        &self,
        peer: PeerId,
        is_initiator: bool,
        permits: Permits,
        exchange: impl Future<Output = Result<SocketAddr, ExchangeError>> + Send + 'static,
    ) {
        let limited = tokio::time::timeout(self.timing.handshake, exchange);
        let target = limited.map(|finished| finished?);
        self.exchanges.push(
            target
                .map(move |target| Exchanged {
                    peer,
                    is_initiator,
                    target,
                    permits,
                })
                .boxed(),
        );
    }

    /// Dials the address that an exchange has produced.
    pub(crate) fn on_exchanged(
        &mut self,
        Exchanged {
            peer,
            is_initiator,
            target,
            permits,
        }: Exchanged,
    ) {
        match target {
            Ok(_) if self.table.direct_address(&peer).is_some() => {}
            Ok(target) => {
                let addresses = vec![tcp_address(target.ip(), target.port())];
                let options = DialOpts::peer_id(peer)
                    .condition(PeerCondition::Always)
                    .addresses(addresses);
                let options = if is_initiator {
                    options.override_role()
                } else {
                    options
                };

                self.hole_punches.dialled(&peer);
                self.count().hole_punches.one();
                self.dial(
                    options.build(),
                    DialContext {
                        hole_punch: Some(permits),
                        ..DialContext::default()
                    },
                );
            }
            Err(error) => {
                let _span = peer_span(&peer).entered();
                tracing::debug!(%error, "hole punching did not start");
                self.choose_path(clock::now(), peer);
            }
        }
    }

    /// Closes the replaced circuits that have had no stream since the previous call.
    pub(crate) fn close_drained_circuits(&mut self, now: Instant) {
        let users = self.hub.streams.take_circuit_users();
        let replaced = self.table.replaced_circuits();
        self.next_drain_check = if replaced.is_empty() {
            None
        } else {
            Some(now + DRAIN_CHECK)
        };
        for (peer, id, replaced_at) in replaced {
            if replaced_at + DRAIN_CHECK <= now && !users.contains(&peer) {
                let _span = peer_span(&peer).entered();
                tracing::debug!("closing relayed connection: a direct one has replaced it");
                self.swarm.close_connection(id);
            }
        }
    }
}
