//! A bounded address book.

use std::collections::{BTreeMap, VecDeque};

use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};

/// Maximum addresses per peer. The oldest is evicted first.
const MAX_ADDRESSES_PER_PEER: usize = 8;
/// Maximum number of peers. The one that was added first is evicted first.
const MAX_PEERS: usize = 2048;

/// Maps each peer to its known addresses.
#[derive(Debug, Default)]
pub(crate) struct AddressBook {
    addresses: BTreeMap<PeerId, Vec<Multiaddr>>,
    /// The keys of `addresses`, oldest first.
    order: VecDeque<PeerId>,
}

impl AddressBook {
    pub(crate) fn add(&mut self, peer: PeerId, address: Multiaddr) {
        if !self.addresses.contains_key(&peer) {
            if self.order.len() >= MAX_PEERS
                && let Some(oldest) = self.order.pop_front()
            {
                self.addresses.remove(&oldest);
            }
            self.order.push_back(peer);
        }
        let known = self.addresses.entry(peer).or_default();
        if !known.contains(&address) {
            if known.len() >= MAX_ADDRESSES_PER_PEER {
                known.remove(0);
            }
            known.push(address);
        }
    }

    pub(crate) fn remove(&mut self, peer: &PeerId, address: &Multiaddr) {
        if let Some(known) = self.addresses.get_mut(peer) {
            known.retain(|other| other != address);
        }
    }

    pub(crate) fn of(&self, peer: &PeerId) -> Vec<Multiaddr> {
        self.addresses.get(peer).cloned().unwrap_or_default()
    }
}

/// Splits a trailing `/p2p/<peer>` component from an address.
pub(crate) fn split_peer(mut address: Multiaddr) -> (Multiaddr, Option<PeerId>) {
    match address.pop() {
        Some(Protocol::P2p(peer)) => (address, Some(peer)),
        Some(other) => {
            address.push(other);
            (address, None)
        }
        None => (address, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_newest_addresses() {
        let mut book = AddressBook::default();
        let peer = PeerId::random();
        let address = |n: usize| -> Multiaddr { format!("/memory/{}", n + 1).parse().unwrap() };
        for n in 0..=MAX_ADDRESSES_PER_PEER {
            book.add(peer, address(n));
            book.add(peer, address(n));
        }
        let known = book.of(&peer);
        assert_eq!(known.len(), MAX_ADDRESSES_PER_PEER);
        assert!(!known.contains(&address(0)) && known.contains(&address(MAX_ADDRESSES_PER_PEER)));
    }

    #[test]
    fn full_book_evicts_oldest_peer() {
        let mut book = AddressBook::default();
        let address = Multiaddr::empty();
        let peers: Vec<PeerId> = (0..=MAX_PEERS).map(|_| PeerId::random()).collect();
        for peer in &peers {
            book.add(*peer, address.clone());
        }
        assert_eq!(
            peers
                .iter()
                .filter(|peer| book.of(peer).is_empty())
                .collect::<Vec<_>>(),
            [&peers[0]]
        );
    }

    #[test]
    fn splits_peer_id_from_address() {
        let peer = PeerId::random();
        let plain: Multiaddr = "/ip4/127.0.0.1/tcp/1".parse().unwrap();
        let full: Multiaddr = format!("/ip4/127.0.0.1/tcp/1/p2p/{peer}").parse().unwrap();
        assert_eq!(split_peer(full), (plain.clone(), Some(peer)));
        assert_eq!(split_peer(plain.clone()), (plain, None));
    }
}
