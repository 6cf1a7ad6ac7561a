//! Known IP addresses of registered nodes and validators. Until the handshake completes, the
//! address is the only way to classify a peer.

use std::collections::HashMap;
use std::net::IpAddr;

use libp2p::PeerId;

use crate::peers::remote::{PeerClass, PeerClassifier};

/// Maximum number of peers. When full, an arbitrary non-validator is evicted.
const PEERS_MAX: usize = 2_048;
/// Maximum addresses per peer. The oldest is evicted first.
const HOSTS_PER_PEER: usize = 4;

/// Maps each peer to its IP addresses. Keying by peer stops one peer from displacing another's
/// entry by claiming its address.
#[derive(Debug, Default)]
pub(crate) struct KnownHosts(HashMap<PeerId, Vec<IpAddr>>);

impl KnownHosts {
    pub(crate) fn note(&mut self, peer: PeerId, host: IpAddr, classifier: &PeerClassifier) {
        if self.0.len() >= PEERS_MAX && !self.0.contains_key(&peer) {
            let Some(&other) = self
                .0
                .keys()
                .find(|other| classifier.of(other) < PeerClass::Validator)
            else {
                return;
            };
            self.0.remove(&other);
        }
        let hosts = self.0.entry(peer).or_default();
        hosts.retain(|known| *known != host);
        hosts.insert(0, host);
        hosts.truncate(HOSTS_PER_PEER);
    }

    /// Returns the highest current class of any peer known at this address.
    pub(crate) fn class(&self, host: IpAddr, classifier: &PeerClassifier) -> PeerClass {
        let peers_at_host = self.0.iter().filter(|(_, hosts)| hosts.contains(&host));
        peers_at_host
            .map(|(peer, _)| classifier.of(peer))
            .max()
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validator_address_is_never_evicted() {
        let mut hosts = KnownHosts::default();
        let validator = PeerId::random();
        let host = IpAddr::from([192, 0, 2, 1]);
        let classifier = PeerClassifier::new(move |peer| {
            if *peer == validator {
                PeerClass::Validator
            } else {
                PeerClass::Member
            }
        });
        hosts.note(validator, host, &classifier);
        for _ in 0..2 * PEERS_MAX {
            hosts.note(PeerId::random(), host, &classifier);
        }
        assert_eq!(
            (hosts.0.len(), hosts.class(host, &classifier)),
            (PEERS_MAX, PeerClass::Validator)
        );
        assert_eq!(
            hosts.class([192, 0, 2, 2].into(), &classifier),
            PeerClass::Unregistered,
            "its neighbour"
        );
    }
}
