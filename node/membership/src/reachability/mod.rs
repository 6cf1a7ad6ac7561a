//! Reachability detection by dial-back, similar to libp2p's `autonat`.
//!
//! A node cannot detect locally whether other nodes can dial it, so it asks validators to try. The
//! check repeats, because routers and addresses change.
//!
//! 1. The node asks two validators to dial it back, at its configured addresses or at its listening
//!    ports.
//! 2. Their answers produce a [`Reachability`]: the reachable addresses and the NAT type.
//! 3. If the node is unreachable and port mapping is enabled, it requests a mapping with NAT-PMP
//!    and checks again. A node that is still unreachable listens through relays.
//! 4. [`ReachabilityWatch`] publishes the latest result, and [`crate::join`] records the addresses
//!    on the ledger.
//!
//! An address is published only after a successful dial-back. If no validator answers, the previous
//! result stays.
//!
//! An ordinary node asks its hubs instead of validators, and less often. The validator that
//! sponsors an address change still dials the new address itself, so a lying hub cannot put a false
//! address on the ledger.
//!
//! A private mesh has other witnesses and publishes more addresses; see `private.rs`. The same lane
//! detects a second copy of this node; see `copies.rs`.
//!
//! See docs/guides/joining.md.

mod copies;
mod finding;
mod interfaces;
mod port_mapping;
mod private;
mod server;
mod wire;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_api::status::NatKind;
use mesh30k_backoff::{Backoff, JitteredBackoff};
use mesh30k_chain::LedgerHandle;
use mesh30k_home::config::P2pSettings;
use mesh30k_p2p::{AcceptError, Control, PeerId, PeerInfo, ip_of, port_of};
use mesh30k_runtime::hubs::Hubs;
use mesh30k_runtime::request::call;
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_runtime::{lanes, shared_tick};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use self::copies::{CopyReport, CopyWatch};
pub use self::finding::Reachability;
use self::interfaces::scope_of_address;
pub use self::interfaces::{LocalAddress, address_rows, best_addresses, local_addresses};
pub(crate) use self::interfaces::{scope_of, scope_of_text, without_interface_id};
use self::port_mapping::PortMapping;
pub use self::wire::{CheckIn, DialBackMessage, DialBackRequest, DialBackResponse};

/// Number of validators asked per check. Two are needed to determine the NAT type.
const WITNESSES: usize = 2;
/// Retry interval until a witness is connected. It is short because registration waits for the
/// first result.
const ASK_SOON: Duration = Duration::from_millis(250);
/// Recheck interval after the result has changed. Packet loss can cause a wrong result, and a quick
/// recheck corrects it before it reaches the ledger.
const ASK_AGAIN: Duration = Duration::from_secs(4);
/// Interval while the result is stable.
const ASK_EVERY: Duration = Duration::from_secs(60);
/// Interval for an ordinary node or a private member whose result is stable. It can be long,
/// because a change of address breaks the node's connections, which triggers a check.
const ASK_SELDOM: Duration = Duration::from_secs(600);

/// Watches the latest dial-back result. It is `None` until a validator has answered.
pub type ReachabilityWatch = watch::Receiver<Option<Reachability>>;

/// Returns the pauses after witnesses have refused a node's first check. `seed` must differ between
/// nodes.
///
/// Without backoff, a node that a busy witness refuses would use up its rate limit there within
/// seconds.
pub fn refusal_backoff(seed: u64) -> JitteredBackoff {
    Backoff::new(ASK_SOON, ASK_AGAIN.saturating_mul(2)).with_jitter(seed)
}

/// Starts the dial-back client and server.
pub fn start(
    ledger: &LedgerHandle,
    control: &Control,
    settings: &P2pSettings,
    stop: &CancellationToken,
) -> Result<(ReachabilityWatch, CopyWatch), AcceptError> {
    let (results, findings) = watch::channel(None);
    let announced = settings.announce.clone();
    let may_map_ports = settings.port_mapping;
    let client = DialBackClient {
        ledger: ledger.clone(),
        control: control.clone(),
        announced,
        may_map_ports,
        results,
    };

    let (reports, copy_reports) = watch::channel(None);
    let state = (
        client,
        reports,
        control.accept(lanes::DIAL_BACK)?,
        stop.clone(),
    );
    spawn_restarted("reachability", state, |(client, reports, inbox, stop)| {
        Box::pin(async {
            tokio::select! {
                () = stop.cancelled() => {}
                () = client.run() => {}
                () = copies::keep_checking_in(&client.ledger, &client.control, reports) => {}
                () = server::serve(inbox, &client.ledger, &client.control) => {}
            }
        })
    });
    Ok((findings, copy_reports))
}

fn connected_hubs(hubs: &Hubs) -> BTreeSet<PeerId> {
    hubs.peers().into_iter().collect()
}

/// Waits until the connected hubs change in more than their order.
async fn hubs_replaced(hubs: &Hubs) {
    let mut changes = hubs.changes();
    let before = connected_hubs(hubs);
    while connected_hubs(hubs) == before && changes.changed().await.is_ok() {}
}

struct DialBackClient {
    ledger: LedgerHandle,
    control: Control,
    /// The public addresses configured by the operator, if any.
    announced: Vec<String>,
    may_map_ports: bool,
    results: watch::Sender<Option<Reachability>>,
}

impl DialBackClient {
    async fn run(&self) {
        if self.control.is_membership_closed() {
            return self.run_private().await;
        }
        // Spread nodes across the validators. A node keeps using the same validators while they
        // answer.
        let mut witness_offset = self
            .control
            .local_peer_id()
            .to_bytes()
            .pop()
            .map_or(0, usize::from);
        let mut mapping = None;
        let hubs = self.ledger.reader().shared_roster().hubs();
        let mut refusals = refusal_backoff(getrandom::u64().unwrap_or(0));

        loop {
            let has_witness = self.witnesses(witness_offset).is_some();
            let Some(finding) = self.find(witness_offset, &mut mapping).await else {
                witness_offset = witness_offset.wrapping_add(1);
                let is_known = self.results.borrow().is_some();
                let pause = if has_witness {
                    refusals.next_delay()
                } else {
                    ASK_SOON
                };
                shared_tick::sleep(if is_known { ASK_AGAIN } else { pause }).await;
                continue;
            };

            // If the command queue is full, the next check retries.
            let _ = self.control.listen_at_relays(finding.addresses.is_empty());

            // A port mapping needs renewal, and a result that contradicts the ledger needs
            // confirmation.
            let is_settled =
                hubs.is_ordinary() && mapping.is_none() && self.agrees_with_ledger(&finding);
            let pause = if is_settled { ASK_SELDOM } else { ASK_EVERY };
            let pause = if self.publish(finding) {
                ASK_AGAIN
            } else {
                pause
            };

            tokio::select! {
                () = shared_tick::sleep(pause) => {}
                () = hubs_replaced(hubs) => shared_tick::sleep(ASK_AGAIN).await,
            }
        }
    }

    fn agrees_with_ledger(&self, finding: &Reachability) -> bool {
        let roster = self.ledger.reader().roster();
        let me = roster.node_of(&self.control.local_peer_id());
        me.is_some_and(|me| roster.is_reachable(me) != finding.addresses.is_empty())
    }

    /// Publishes a result. Returns whether it differs from the previous one.
    fn publish(&self, finding: Reachability) -> bool {
        let is_changed = self.results.borrow().as_ref() != Some(&finding);
        if is_changed {
            tracing::info!(reached_at = ?finding.addresses, nat = ?finding.nat, "reachability changed");
            self.results.send_replace(Some(finding));
        }
        is_changed
    }

    /// Checks reachability, and requests a port mapping if a NAT blocks inbound connections.
    ///
    /// The mapping is kept for as long as validators can dial through it.
    async fn find(
        &self,
        witness_offset: usize,
        active_mapping: &mut Option<PortMapping>,
    ) -> Option<Reachability> {
        if !self.announced.is_empty() {
            return self
                .measure(
                    witness_offset,
                    DialBackRequest::Announced(self.announced.clone()),
                )
                .await;
        }

        if let Some(mapping) = *active_mapping {
            // If the renewal fails, keep using the mapping. Its lifetime is long enough to survive
            // one lost renewal.
            return self
                .measure_mapped(
                    witness_offset,
                    mapping.ask().await.unwrap_or(mapping),
                    active_mapping,
                )
                .await;
        }

        let ports: BTreeSet<u16> = self
            .control
            .listen_addresses()
            .iter()
            .filter_map(port_of)
            .collect();
        let finding = self
            .measure(
                witness_offset,
                DialBackRequest::Ports(ports.iter().copied().collect()),
            )
            .await?;

        let is_blocked_by_nat = finding.addresses.is_empty() && finding.nat != Some(NatKind::None);
        if let Some(&port) = ports.first()
            && self.may_map_ports
            && is_blocked_by_nat
            && let Some(mapping) = (PortMapping {
                internal: port,
                external: port,
            })
            .ask()
            .await
        {
            return self
                .measure_mapped(witness_offset, mapping, active_mapping)
                .await
                .or(Some(finding));
        }
        Some(finding)
    }

    async fn measure_mapped(
        &self,
        witness_offset: usize,
        mapping: PortMapping,
        active_mapping: &mut Option<PortMapping>,
    ) -> Option<Reachability> {
        *active_mapping = Some(mapping);
        let finding = self
            .measure(
                witness_offset,
                DialBackRequest::Ports(vec![mapping.external]),
            )
            .await?;
        if finding.addresses.is_empty() {
            *active_mapping = None;
        }
        Some(finding)
    }

    async fn measure(
        &self,
        witness_offset: usize,
        request: DialBackRequest,
    ) -> Option<Reachability> {
        let listening = self.control.listen_addresses();
        let answers = join_all(
            self.witnesses(witness_offset)?
                .into_iter()
                .map(|peer| self.ask(peer, &request)),
        )
        .await;
        let answers: Vec<DialBackResponse> = answers.into_iter().flatten().collect();
        Reachability::of(
            &request,
            &answers,
            &listening.iter().filter_map(ip_of).collect::<Vec<_>>(),
        )
    }

    /// Picks connected validators, or an ordinary node's hubs, starting at index `witness_offset`.
    ///
    /// Only validators in the widest available address scope are used: internet, VPN, LAN,
    /// loopback. A validator on the same LAN could confirm an address that other nodes cannot
    /// reach.
    fn witnesses(&self, witness_offset: usize) -> Option<Vec<PeerId>> {
        let roster = self.ledger.reader().roster();
        let shared = self.ledger.reader().shared_roster();
        let peers: Vec<PeerId> = if shared.hubs().is_ordinary() {
            shared.hubs().peers()
        } else {
            shared
                .validators()
                .iter()
                .filter_map(|node| roster.peer_of(*node))
                .collect()
        };

        let peers: Vec<PeerInfo> = peers
            .iter()
            .filter_map(|peer| self.control.peer(peer))
            .filter(|peer| !peer.is_relayed())
            .collect();
        let scope = |peer: &PeerInfo| scope_of_address(&peer.address);
        let farthest = peers.iter().map(scope).max()?;
        let mut connected: Vec<PeerId> = peers
            .iter()
            .filter(|peer| scope(peer) == farthest)
            .map(|peer| peer.peer)
            .collect();

        let turn = witness_offset.checked_rem(connected.len())?;
        connected.rotate_left(turn);
        connected.truncate(WITNESSES);
        Some(connected)
    }

    async fn ask(&self, peer: PeerId, request: &DialBackRequest) -> Option<DialBackResponse> {
        let answer = call(&self.control, peer, request.clone())
            .await
            .inspect_err(|error| tracing::debug!(%peer, %error, "dial-back request failed"))
            .ok()?;
        // If the validator dialled this node by DNS name, it has no observed IP address and cannot
        // test the ports. Discard its answer.
        (answer.observed.is_some() || matches!(request, DialBackRequest::Announced(_)))
            .then_some(answer)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_runtime::access::DIAL_BACK;

    use super::*;

    #[test]
    fn refused_node_stays_within_dial_back_rate_limit() {
        for seed in 0..1_000 {
            let mut backoff = refusal_backoff(seed);
            let elapsed: Duration = (0..DIAL_BACK.quota.per_minute)
                .map(|_| backoff.next_delay())
                .sum();
            assert!(
                elapsed >= Duration::from_secs(60),
                "{elapsed:?} with seed {seed}"
            );
        }
    }
}
