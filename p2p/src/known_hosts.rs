//! Where registered nodes and validators are: before a handshake is over, an address is all that is known of a peer.

use std::collections::HashMap;
use std::net::IpAddr;

use libp2p::PeerId;

use crate::remote::{Standing, Standings};

/// Peers kept; then any that is no validator goes.
const PEERS_MAX: usize = 2_048;
/// Addresses kept of one peer; the oldest goes.
const HOSTS_PER_PEER: usize = 4;

/// IP addresses by peer, so that nobody takes away another's by naming it.
#[derive(Debug, Default)]
pub(crate) struct KnownHosts(HashMap<PeerId, Vec<IpAddr>>);

impl KnownHosts {
    pub(crate) fn note(&mut self, peer: PeerId, host: IpAddr, standings: &Standings) {
        if self.0.len() >= PEERS_MAX && !self.0.contains_key(&peer) {
            let Some(&other) = self.0.keys().find(|other| standings.of(other) < Standing::Validator) else { return };
            self.0.remove(&other);
        }
        let hosts = self.0.entry(peer).or_default();
        hosts.retain(|known| *known != host);
        hosts.insert(0, host);
        hosts.truncate(HOSTS_PER_PEER);
    }

    /// The highest that anybody at this address has now.
    pub(crate) fn standing(&self, host: IpAddr, standings: &Standings) -> Standing {
        let there = self.0.iter().filter(|(_, hosts)| hosts.contains(&host));
        there.map(|(peer, _)| standings.of(peer)).max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_crowd_takes_a_validators_address_from_it() {
        let (mut hosts, validator, host) = (KnownHosts::default(), PeerId::random(), IpAddr::from([192, 0, 2, 1]));
        let standings =
            Standings::new(move |peer| if *peer == validator { Standing::Validator } else { Standing::Member });
        hosts.note(validator, host, &standings);
        (0..2 * PEERS_MAX).for_each(|_| hosts.note(PeerId::random(), host, &standings));
        assert_eq!((hosts.0.len(), hosts.standing(host, &standings)), (PEERS_MAX, Standing::Validator));
        assert_eq!(hosts.standing([192, 0, 2, 2].into(), &standings), Standing::Stranger, "its neighbour");
    }
}
