//! Reachability in a private mesh.
//!
//! The witnesses are any directly connected members. A node is reachable if at least one of them
//! can dial it, even if only from the same LAN, and it then publishes its interface addresses too.
//! Members that cannot dial those addresses use a relay. A validator without any witness, such as a
//! new founder, publishes its addresses unconfirmed.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::join_all;
use mesh30k_api::status::AddressScope;
use mesh30k_ledger::features::topology::MAX_ADDRESSES;
use mesh30k_ledger::query;
use mesh30k_p2p::{PeerId, PeerInfo, ip_of, port_of, tcp_address};
use mesh30k_runtime::shared_tick;
use tokio::time::Instant;

use super::interfaces::{
    LocalAddress, address_rows, best_addresses, local_addresses, scope_of, scope_of_address,
    scope_of_text,
};
use super::port_mapping::{PortMapping, external_ip};
use super::wire::{DialBackRequest, DialBackResponse};
use super::{ASK_AGAIN, ASK_EVERY, ASK_SELDOM, ASK_SOON, DialBackClient, Reachability, WITNESSES};

/// The network from which a witness dials. An IPv6 witness cannot test a NAT or its port mapping.
/// Its public address does not even show that it is remote, because LAN neighbours often have one
/// too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Network {
    is_ipv4: bool,
    scope: AddressScope,
}

const IPV4_INTERNET: Network = Network {
    is_ipv4: true,
    scope: AddressScope::Internet,
};

/// Directly connected members, by their networks.
type Witnesses = BTreeMap<Network, Vec<PeerId>>;

/// A port that the router forwards, and the resulting address if it is a public one.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Forwarded {
    mapping: PortMapping,
    address: Option<String>,
}

impl DialBackClient {
    /// Checks reachability every minute, and sooner if the addresses or the witnesses' networks
    /// change. A node that all witnesses can dial checks only every ten minutes, until a peer
    /// reconnects.
    pub(super) async fn run_private(&self) {
        let mut forwarded = None;
        let mut checked = None;
        let mut checked_at = Instant::now();
        let mut pause = ASK_AGAIN;
        let mut peers_connected = 0;
        for turn in 0..usize::MAX {
            let connected = self.control.counters().node.peers_connected;
            if std::mem::replace(&mut peers_connected, connected) != connected {
                pause = pause.min(ASK_EVERY);
            }

            let listening: Vec<String> = self
                .control
                .listen_addresses()
                .iter()
                .map(ToString::to_string)
                .collect();
            let witnesses = by_network(self.control.peers(), turn);
            let situation = Some((
                listening.clone(),
                witnesses.keys().copied().collect::<Vec<_>>(),
            ));
            if checked != situation || checked_at.elapsed() >= pause {
                let local = local_addresses(&listening);
                if let Some(finding) = self.check(&witnesses, &local, forwarded.as_ref()).await {
                    // A port mapping needs renewal.
                    let is_settled = forwarded.is_none() && is_reached_by_all(&finding, &witnesses);
                    pause = if self.publish(finding) {
                        ASK_AGAIN
                    } else if is_settled {
                        ASK_SELDOM
                    } else {
                        ASK_EVERY
                    };
                    checked = situation;
                    checked_at = Instant::now();

                    // The router may take a while, so it is asked only after the result has been
                    // published.
                    let renewed = self.forward(&witnesses, &local, forwarded.as_ref()).await;
                    if renewed != forwarded {
                        forwarded = renewed;
                        checked = None;
                        continue;
                    }
                }
            }
            let is_known = self.results.borrow().is_some();
            shared_tick::sleep(if is_known { ASK_AGAIN } else { ASK_SOON }).await;
        }
    }

    /// Checks reachability from each network. Returns `None` if the node is not listening yet or no
    /// witness has answered, unless it is the only validator and has no witnesses.
    async fn check(
        &self,
        witnesses: &Witnesses,
        local: &[LocalAddress],
        forwarded: Option<&Forwarded>,
    ) -> Option<Reachability> {
        if !self.announced.is_empty() {
            return Some(Reachability {
                addresses: publishable(&self.announced, local),
                nat: None,
            });
        }

        let ports: BTreeSet<u16> = self
            .control
            .listen_addresses()
            .iter()
            .filter_map(port_of)
            .collect();
        if ports.is_empty() {
            return None;
        }

        let own = &self
            .control
            .listen_addresses()
            .iter()
            .filter_map(ip_of)
            .collect::<Vec<_>>();
        let findings = join_all(witnesses.iter().map(|(&network, peers)| {
            let mapped = if network == IPV4_INTERNET {
                forwarded.map(|it| vec![it.mapping.external])
            } else {
                None
            };
            let request =
                DialBackRequest::Ports(mapped.unwrap_or_else(|| ports.iter().copied().collect()));
            async move {
                let answers = join_all(peers.iter().map(|peer| self.ask(*peer, &request))).await;
                let answers: Vec<DialBackResponse> = answers.into_iter().flatten().collect();
                Some((network, Reachability::of(&request, &answers, own)?))
            }
        }));
        let findings: BTreeMap<Network, Reachability> =
            findings.await.into_iter().flatten().collect();

        if findings.is_empty() && !(witnesses.is_empty() && self.is_only_validator()) {
            return None;
        }

        let unconfirmed = match forwarded.and_then(|it| it.address.clone()) {
            Some(mapped) => Some(mapped),
            // An IPv6 address is not translated, so a current one is among the local addresses.
            None => self
                .published()
                .into_iter()
                .find(|it| scope_of_text(it) == AddressScope::Internet && !it.starts_with("/ip6/")),
        };
        Some(conclude(findings, unconfirmed, local))
    }

    /// Requests or renews a port mapping, if this node is a validator or has members on the
    /// internet.
    async fn forward(
        &self,
        witnesses: &Witnesses,
        local: &[LocalAddress],
        current: Option<&Forwarded>,
    ) -> Option<Forwarded> {
        let is_wanted = self.ledger.health().chain_status().is_validator
            || witnesses.contains_key(&IPV4_INTERNET);
        let is_public = local
            .iter()
            .any(|address| address.scope == AddressScope::Internet && address.ip.is_ipv4());
        let on_lan = local
            .iter()
            .find(|address| address.scope == AddressScope::Lan && address.ip.is_ipv4())?;
        if !self.may_map_ports || !self.announced.is_empty() || is_public || !is_wanted {
            return None;
        }

        let port = port_of(&on_lan.multiaddr.parse().ok()?)?;
        let mapping = current
            .map_or(
                PortMapping {
                    internal: port,
                    external: port,
                },
                |it| it.mapping,
            )
            .ask()
            .await?;

        let ip = external_ip()
            .await
            .filter(|ip| scope_of(*ip) == AddressScope::Internet);
        Some(Forwarded {
            mapping,
            address: ip.map(|ip| tcp_address(ip, mapping.external).to_string()),
        })
    }

    fn is_only_validator(&self) -> bool {
        let validators = self
            .ledger
            .reader()
            .read(|state| query::validator_set(state));
        self.ledger.health().chain_status().is_validator
            && validators.is_ok_and(|validators| validators.len() == 1)
    }

    /// Returns this node's addresses on the ledger.
    fn published(&self) -> Vec<String> {
        let roster = self.ledger.reader().roster();
        let own = roster
            .node_of(&self.control.local_peer_id())
            .and_then(|node| roster.nodes.get(&node));
        own.map(|node| node.record.addresses.clone())
            .unwrap_or_default()
    }
}

/// Picks a few witnesses from each network. `turn` rotates among them.
fn by_network(peers: Vec<PeerInfo>, turn: usize) -> Witnesses {
    let mut witnesses = Witnesses::new();
    for peer in peers.into_iter().filter(|peer| !peer.is_relayed()) {
        let is_ipv4 = ip_of(&peer.address).is_none_or(|ip| ip.is_ipv4());
        witnesses
            .entry(Network {
                is_ipv4,
                scope: scope_of_address(&peer.address),
            })
            .or_default()
            .push(peer.peer);
    }
    for peers in witnesses.values_mut() {
        let first = turn.checked_rem(peers.len()).unwrap_or(0);
        peers.rotate_left(first);
        peers.truncate(WITNESSES);
    }
    witnesses
}

/// Returns whether the node has an address that is valid in the witnesses' widest network. If not,
/// the node keeps checking often, because its owner may open a port at any time.
fn is_reached_by_all(finding: &Reachability, witnesses: &Witnesses) -> bool {
    let widest_address = finding.addresses.iter().map(|it| scope_of_text(it)).max();
    widest_address >= witnesses.keys().map(|network| network.scope).max()
}

/// Combines the findings of all networks. `unconfirmed` is a public address, which is kept unless a
/// witness on the internet could test it.
fn conclude(
    findings: BTreeMap<Network, Reachability>,
    unconfirmed: Option<String>,
    local: &[LocalAddress],
) -> Reachability {
    let nat = findings.last_key_value().and_then(|(_, widest)| widest.nat);
    let is_reached = findings.is_empty()
        || findings
            .values()
            .any(|finding| !finding.addresses.is_empty());
    let unconfirmed = if findings.contains_key(&IPV4_INTERNET) {
        None
    } else {
        unconfirmed
    };
    let others: Vec<String> = findings
        .into_values()
        .flat_map(|finding| finding.addresses)
        .chain(unconfirmed)
        .collect();
    Reachability {
        addresses: if is_reached {
            publishable(&others, local)
        } else {
            Vec::new()
        },
        nat,
    }
}

/// Selects the addresses for the ledger.
fn publishable(others: &[String], local: &[LocalAddress]) -> Vec<String> {
    best_addresses(address_rows(others, local), MAX_ADDRESSES)
}

#[cfg(test)]
mod tests {
    use super::AddressScope::{Internet, Lan, Machine};
    use super::*;

    const LOOPBACK: &str = "127.0.0.1";
    const HOME: &str = "192.168.1.5";
    const PUBLIC: &str = "203.0.113.9";

    fn at(ips: &[&str]) -> Vec<String> {
        ips.iter().map(|ip| format!("/ip4/{ip}/tcp/7430")).collect()
    }

    fn published(
        findings: &[(AddressScope, &[&str])],
        unconfirmed: &[&str],
        interfaces: &[&str],
    ) -> Vec<String> {
        let findings = findings.iter().map(|(scope, ips)| {
            (
                Network {
                    is_ipv4: true,
                    scope: *scope,
                },
                Reachability {
                    addresses: at(ips),
                    nat: None,
                },
            )
        });
        let local = |ip: &&str| {
            let ip = ip.parse().unwrap();
            LocalAddress {
                multiaddr: tcp_address(ip, 7430).to_string(),
                ip,
                scope: scope_of(ip),
            }
        };
        let local: Vec<LocalAddress> = interfaces.iter().map(local).collect();
        conclude(findings.collect(), at(unconfirmed).pop(), &local).addresses
    }

    #[test]
    fn publishes_addresses_unless_no_witness_can_dial() {
        let laptop = [HOME, LOOPBACK];
        assert_eq!(
            published(&[], &[PUBLIC], &laptop),
            at(&[PUBLIC, HOME]),
            "a founder alone"
        );
        assert_eq!(
            published(&[(Internet, &[])], &[PUBLIC], &laptop),
            at(&[]),
            "behind NAT"
        );
        assert_eq!(
            published(&[(Internet, &[]), (Lan, &[HOME])], &[PUBLIC], &laptop),
            at(&[HOME])
        );
        assert_eq!(
            published(&[(Internet, &[PUBLIC])], &[], &laptop),
            at(&[PUBLIC, HOME]),
            "a forwarded port"
        );
        assert_eq!(
            published(&[(Machine, &[LOOPBACK])], &[], &laptop),
            at(&[HOME])
        );
        assert_eq!(
            published(&[(Machine, &[LOOPBACK])], &[], &[LOOPBACK]),
            at(&[LOOPBACK])
        );
        let server = [
            "203.0.113.1",
            "203.0.113.2",
            "203.0.113.3",
            "203.0.113.4",
            HOME,
        ];
        assert_eq!(
            published(&[], &[], &server),
            at(&[server[0], server[1], server[2], HOME])
        );
    }

    #[test]
    fn lan_address_does_not_reach_a_witness_on_the_internet() {
        let witnesses = Witnesses::from([(IPV4_INTERNET, Vec::new())]);
        for (ips, expected) in [(&[][..], false), (&[HOME], false), (&[HOME, PUBLIC], true)] {
            let finding = Reachability {
                addresses: at(ips),
                nat: None,
            };
            assert_eq!(is_reached_by_all(&finding, &witnesses), expected, "{ips:?}");
        }
    }

    #[test]
    fn ipv6_witness_does_not_displace_the_mapped_address() {
        let reached = Reachability {
            addresses: vec!["/ip6/2001:db8::5/tcp/7430".to_owned()],
            nat: None,
        };
        let findings = BTreeMap::from([(
            Network {
                is_ipv4: false,
                scope: Internet,
            },
            reached.clone(),
        )]);
        assert_eq!(
            conclude(findings, at(&[PUBLIC]).pop(), &[]).addresses,
            [reached.addresses, at(&[PUBLIC])].concat()
        );
    }
}
