//! Whether others can dial this node: validators try it, again and again, for routers and addresses change. What they find goes to the
//! ledger by [`crate::join`]; see docs/operating/behind-a-router.md.

mod finding;
mod port_mapping;
mod wire;
mod witness;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_api::status::NatKind;
use mesh30k_config::P2pSettings;
use mesh30k_ledger::query;
use mesh30k_ledger_service::LedgerHandle;
use mesh30k_p2p::{AcceptError, Control, DIAL_BACK_TIMEOUT, PeerId, PeerInfo, ip_of, port_of};
use mesh30k_runtime::supervise::spawn_restarted;
use mesh30k_runtime::{lanes, pulse};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use self::finding::Finding;
use self::port_mapping::PortMapping;
use self::wire::{Answer, Question};

/// Validators asked at a time: two tell the kind of router.
const WITNESSES: usize = 2;
/// Pause while nothing is known, which a registration waits for;
const ASK_SOON: Duration = Duration::from_millis(250);
/// after news, so that one lost packet is corrected before the ledger hears of it;
const ASK_AGAIN: Duration = Duration::from_secs(4);
/// and otherwise.
const ASK_EVERY: Duration = Duration::from_secs(60);

/// The newest finding; none before a validator has answered.
pub type Findings = watch::Receiver<Option<Finding>>;

/// Starts to ask, and to answer others.
pub(crate) fn start(
    ledger: &LedgerHandle,
    control: &Control,
    settings: &P2pSettings,
    stop: &CancellationToken,
) -> Result<Findings, AcceptError> {
    let (found, findings) = watch::channel(None);
    let (announced, may_map_ports) = (settings.announce.clone(), settings.port_mapping);
    let asker = Asker { ledger: ledger.clone(), control: control.clone(), announced, may_map_ports, found };
    let kept = (asker, control.accept(lanes::DIAL_BACK)?, stop.clone());
    spawn_restarted("reachability", kept, |(asker, inbox, stop)| {
        Box::pin(async {
            tokio::select! {
                () = stop.cancelled() => {}
                () = asker.run() => {}
                () = witness::serve(inbox, &asker.ledger, &asker.control) => {}
            }
        })
    });
    Ok(findings)
}

struct Asker {
    ledger: LedgerHandle,
    control: Control,
    /// Where the operator says this node is reached, if anywhere.
    announced: Vec<String>,
    may_map_ports: bool,
    found: watch::Sender<Option<Finding>>,
}

impl Asker {
    async fn run(&self) {
        // Each node has witnesses of its own, and keeps them while they answer.
        let mut first = self.control.local_peer_id().to_bytes().pop().map_or(0, usize::from);
        let mut mapping = None;
        loop {
            let Some(finding) = self.find(first, &mut mapping).await else {
                first = first.wrapping_add(1);
                let is_known = self.found.borrow().is_some();
                pulse::sleep(if is_known { ASK_AGAIN } else { ASK_SOON }).await;
                continue;
            };
            // A full queue of commands is met again with the next finding.
            let _ = self.control.listen_at_relays(finding.addresses.is_empty());
            let is_news = self.found.send_replace(Some(finding.clone())).as_ref() != Some(&finding);
            if is_news {
                tracing::info!(reached_at = ?finding.addresses, nat = ?finding.nat, "validators dialled this node back");
            }
            pulse::sleep(if is_news { ASK_AGAIN } else { ASK_EVERY }).await;
        }
    }

    /// Where nobody gets through a router, asks it for a port. The mapping is kept as long as validators come in by it.
    async fn find(&self, first: usize, kept: &mut Option<PortMapping>) -> Option<Finding> {
        if !self.announced.is_empty() {
            return self.measure(first, Question::Announced(self.announced.clone())).await;
        }
        if let Some(mapping) = *kept {
            // It outlasts a renewal that is lost.
            return self.measure_mapped(first, mapping.ask().await.unwrap_or(mapping), kept).await;
        }
        let ports: BTreeSet<u16> = self.control.listen_addresses().iter().filter_map(port_of).collect();
        let finding = self.measure(first, Question::Ports(ports.iter().copied().collect())).await?;
        let is_shut_in = finding.addresses.is_empty() && finding.nat != Some(NatKind::None);
        if let Some(&port) = ports.first().filter(|_| self.may_map_ports && is_shut_in)
            && let Some(mapping) = (PortMapping { internal: port, external: port }).ask().await
        {
            return self.measure_mapped(first, mapping, kept).await.or(Some(finding));
        }
        Some(finding)
    }

    async fn measure_mapped(
        &self,
        first: usize,
        mapping: PortMapping,
        kept: &mut Option<PortMapping>,
    ) -> Option<Finding> {
        *kept = Some(mapping);
        let finding = self.measure(first, Question::Ports(vec![mapping.external])).await?;
        kept.take_if(|_| finding.addresses.is_empty());
        Some(finding)
    }

    async fn measure(&self, first: usize, question: Question) -> Option<Finding> {
        let listening = self.control.listen_addresses();
        let answers = join_all(self.witnesses(first)?.into_iter().map(|peer| self.ask(peer, &question))).await;
        let answers: Vec<Answer> = answers.into_iter().flatten().collect();
        Finding::of(&question, &answers, &listening.iter().filter_map(ip_of).collect::<Vec<_>>())
    }

    /// Connected validators, from the `first` on. Only the farthest: one in the same house would confirm an address that is good for
    /// nobody else.
    fn witnesses(&self, first: usize) -> Option<Vec<PeerId>> {
        let (roster, validators) = (self.ledger.roster(), self.ledger.read(|state| query::validator_set(state)).ok()?);
        let peers = validators.0.iter().filter_map(|seat| roster.peer_of(seat.node));
        let peers: Vec<PeerInfo> = peers.filter_map(|peer| self.control.peer(&peer)).collect();
        let farthest = peers.iter().map(scope).max()?;
        let mut connected: Vec<PeerId> = peers.iter().filter(|it| scope(it) == farthest).map(|it| it.peer).collect();
        let turn = first.checked_rem(connected.len())?;
        connected.rotate_left(turn);
        connected.truncate(WITNESSES);
        Some(connected)
    }

    async fn ask(&self, peer: PeerId, question: &Question) -> Option<Answer> {
        let body = postcard::to_stdvec(question).ok()?.into();
        let answer = self.control.request(peer, lanes::DIAL_BACK, body, DIAL_BACK_TIMEOUT.saturating_mul(2)).await;
        let answer: Answer = postcard::from_bytes(&answer.ok()?).ok()?;
        // Who dialled this node by a name knows no host to try ports at.
        (answer.observed.is_some() || matches!(question, Question::Announced(_))).then_some(answer)
    }
}

/// How far an address holds.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum AddressScope {
    Host,
    Site,
    Global,
}

fn scope(peer: &PeerInfo) -> AddressScope {
    match ip_of(&peer.address) {
        Some(ip) if ip.is_loopback() => AddressScope::Host,
        Some(IpAddr::V4(ip)) if ip.is_private() => AddressScope::Site,
        Some(IpAddr::V6(ip)) if ip.is_unique_local() => AddressScope::Site,
        _ => AddressScope::Global,
    }
}
