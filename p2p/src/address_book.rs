//! A bounded address book.

use std::collections::BTreeMap;

use libp2p::multiaddr::Protocol;
use libp2p::{Multiaddr, PeerId};

/// Maximum addresses per peer. The oldest is evicted first.
const MAX_ADDRESSES_PER_PEER: usize = 8;
/// Maximum number of peers.
const MAX_PEERS: usize = 2048;

/// Maps each peer to its known addresses.
#[derive(Debug, Default)]
pub(crate) struct AddressBook(BTreeMap<PeerId, Vec<Multiaddr>>);

impl AddressBook {
    /// Adds an address. Returns `false` if the address book is full.
    pub(crate) fn add(&mut self, peer: PeerId, address: Multiaddr) -> bool {
        if self.0.len() >= MAX_PEERS && !self.0.contains_key(&peer) {
            return false;
        }
        let known = self.0.entry(peer).or_default();
        if !known.contains(&address) {
            if known.len() >= MAX_ADDRESSES_PER_PEER {
                known.remove(0);
            }
            known.push(address);
        }
        true
    }

    pub(crate) fn remove(&mut self, peer: &PeerId, address: &Multiaddr) {
        if let Some(known) = self.0.get_mut(peer) {
            known.retain(|other| other != address);
            if known.is_empty() {
                self.0.remove(peer);
            }
        }
    }

    pub(crate) fn of(&self, peer: &PeerId) -> Vec<Multiaddr> {
        self.0.get(peer).cloned().unwrap_or_default()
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
        let (mut book, peer) = (AddressBook::default(), PeerId::random());
        let address = |n: usize| -> Multiaddr { format!("/memory/{}", n + 1).parse().unwrap() };
        for n in 0..=MAX_ADDRESSES_PER_PEER {
            assert!(book.add(peer, address(n)));
            assert!(book.add(peer, address(n)));
        }
        let known = book.of(&peer);
        assert_eq!(known.len(), MAX_ADDRESSES_PER_PEER);
        assert!(!known.contains(&address(0)) && known.contains(&address(MAX_ADDRESSES_PER_PEER)));
    }

    #[test]
    fn splits_peer_id_from_address() {
        let peer = PeerId::random();
        let (plain, full): (Multiaddr, Multiaddr) =
            ("/ip4/127.0.0.1/tcp/1".parse().unwrap(), format!("/ip4/127.0.0.1/tcp/1/p2p/{peer}").parse().unwrap());
        assert_eq!(split_peer(full), (plain.clone(), Some(peer)));
        assert_eq!(split_peer(plain.clone()), (plain, None));
    }
}
