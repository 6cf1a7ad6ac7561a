//! The peer directory: shared connection state. The swarm task writes it, and other tasks read or
//! watch it.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use libp2p::{Multiaddr, PeerId};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::address::is_relayed;
use super::address_prefix::AddressPrefix;
use crate::version::Version;

/// The side that initiated a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// The peer dialled this node.
    Inbound,
    /// This node dialled the peer.
    Outbound,
}

/// A connected peer on the same chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    pub peer: PeerId,
    /// Direction of the active connection.
    pub direction: Direction,
    /// Remote address of the active connection, or `/p2p-circuit` if it is relayed.
    pub address: Multiaddr,
    /// The version that the peer has announced. `None` until it has, and for a guest.
    pub version: Option<Version>,
    /// The smoothed round-trip time of pings. `None` until the first is answered.
    pub rtt: Option<Duration>,
    /// See [`crate::Control::round_trip_timeout`].
    pub round_trip_timeout: Duration,
    /// Whether the peer is reserved, which means that the node keeps it connected.
    pub reserved: bool,
    /// Number of connections to the peer. It exceeds 1 only while a duplicate is being closed, or
    /// while a circuit that is no longer needed still has streams.
    pub connections: usize,
}

impl PeerInfo {
    /// Returns whether the active connection goes through a relay.
    pub fn is_relayed(&self) -> bool {
        is_relayed(&self.address)
    }

    pub(crate) fn works_with(&self, own: Version) -> bool {
        self.version
            .is_none_or(|version| own.check(version).is_ok())
    }
}

/// Whether streams to a peer can be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Not connected or not identified yet. `failures` counts the failed dials.
    Down { failures: u64 },
    /// Connected and on the same chain.
    Up,
    /// The node was shut down.
    Closed,
}

/// The shared view of all peers.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    reach: Mutex<HashMap<PeerId, watch::Sender<Reach>>>,
    infos: Mutex<BTreeMap<PeerId, PeerInfo>>,
    listening: Mutex<Vec<Multiaddr>>,
    /// Signals every change of the keys of `infos`, and of whether a peer is compatible.
    pub(crate) changes: watch::Sender<()>,
    closed: std::sync::atomic::AtomicBool,
}

impl Directory {
    /// Subscribes to the reachability of `peer`. The caller must pass the receiver to
    /// [`Self::release`] when it is done.
    pub(crate) fn watch(&self, peer: PeerId) -> watch::Receiver<Reach> {
        let initial = if self.is_closed() {
            Reach::Closed
        } else {
            Reach::Down { failures: 0 }
        };
        self.reach
            .lock()
            .entry(peer)
            .or_insert_with(|| watch::Sender::new(initial))
            .subscribe()
    }

    /// Drops a subscription. Removes the peer's entry if the peer is disconnected and no
    /// subscribers remain.
    pub(crate) fn release(&self, peer: PeerId, view: watch::Receiver<Reach>) {
        let mut reach = self.reach.lock();
        drop(view);
        if reach
            .get(&peer)
            .is_some_and(|s| s.receiver_count() == 0 && *s.borrow() != Reach::Up)
        {
            reach.remove(&peer);
        }
    }

    pub(crate) fn set_up(&self, info: PeerInfo) {
        let peer = info.peer;
        self.infos.lock().insert(peer, info);
        self.set_reach(peer, |_| Reach::Up);
        self.changes.send_replace(());
    }

    pub(crate) fn set_down(&self, peer: PeerId) {
        self.infos.lock().remove(&peer);
        self.changes.send_replace(());
        self.set_reach(peer, |before| match before {
            Reach::Up => Reach::Down { failures: 0 },
            other => other,
        });
        let mut reach = self.reach.lock();
        if reach.get(&peer).is_some_and(|s| s.receiver_count() == 0) {
            reach.remove(&peer);
        }
    }

    /// Notifies the tasks waiting for this peer that a dial failed.
    pub(crate) fn dial_failed(&self, peer: PeerId) {
        if let Some(sender) = self.reach.lock().get(&peer) {
            sender.send_modify(|reach| {
                if let Reach::Down { failures } = reach {
                    *failures = failures.saturating_add(1);
                }
            });
        }
    }

    fn set_reach(&self, peer: PeerId, change: impl FnOnce(Reach) -> Reach) {
        let mut reach = self.reach.lock();
        let sender = reach
            .entry(peer)
            .or_insert_with(|| watch::Sender::new(Reach::Down { failures: 0 }));
        sender.send_if_modified(|reach| {
            let before = *reach;
            *reach = change(before);
            *reach != before
        });
    }

    pub(crate) fn update(&self, peer: PeerId, change: impl FnOnce(&mut PeerInfo)) {
        if let Some(info) = self.infos.lock().get_mut(&peer) {
            change(info);
        }
    }

    pub(crate) fn infos(&self) -> Vec<PeerInfo> {
        self.infos.lock().values().cloned().collect()
    }

    pub(crate) fn peer_count(&self) -> usize {
        self.infos.lock().len()
    }

    pub(crate) fn info(&self, peer: &PeerId) -> Option<PeerInfo> {
        self.infos.lock().get(peer).cloned()
    }

    /// Returns the address prefix of a connected peer.
    pub(crate) fn prefix(&self, peer: &PeerId) -> AddressPrefix {
        self.infos
            .lock()
            .get(peer)
            .map_or(AddressPrefix::Other, |info| {
                AddressPrefix::of(&info.address)
            })
    }

    pub(crate) fn is_up(&self, peer: &PeerId) -> bool {
        self.infos.lock().contains_key(peer)
    }

    /// Returns whether a peer is up, and works with a node of the version `own`.
    pub(crate) fn is_usable(&self, peer: &PeerId, own: Version) -> bool {
        self.infos
            .lock()
            .get(peer)
            .is_some_and(|info| info.works_with(own))
    }

    pub(crate) fn set_listening(&self, addresses: Vec<Multiaddr>) {
        *self.listening.lock() = addresses;
    }

    pub(crate) fn listening(&self) -> Vec<Multiaddr> {
        self.listening.lock().clone()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(std::sync::atomic::Ordering::Acquire)
    }

    /// Permanently closes the directory and wakes all waiting tasks.
    pub(crate) fn close(&self) {
        self.closed
            .store(true, std::sync::atomic::Ordering::Release);
        self.infos.lock().clear();
        self.changes.send_replace(());
        for sender in self.reach.lock().values() {
            sender.send_replace(Reach::Closed);
        }
    }
}
