//! The swarm task: the event loop that owns the libp2p swarm and handles commands, violation
//! reports, network events and timers.

mod commands;
mod events;
pub(crate) mod members;
mod paths;
mod plan;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use libp2p::metrics::{Metrics, Recorder};
use libp2p::swarm::dial_opts::DialOpts;
use libp2p::swarm::{ConnectionId, DialError, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Swarm};
use mesh30k_backoff::SplitMix;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::members::{MemberAddresses, Members, Route};
use self::paths::Exchanged;
use self::plan::Planned;
use crate::admission::strikes::{MAX_STRIKES, Strikes};
use crate::behaviour::{Behaviour, BehaviourEvent, Services, ServicesEvent};
use crate::clock::{self, Instant};
use crate::command::{Command, Report, Violation};
use crate::config::{Config, Timing};
use crate::counters::LiveNode;
use crate::error::CommandError;
use crate::events::{Event, Refusal};
use crate::gossip::message_ids::MessageIds;
use crate::gossip::slow_peers::SlowPeers;
use crate::gossip::{self, ChainTopics, PendingValidations, STRIKE_SCORE};
use crate::lane::hub::Hub;
use crate::logging::{peer_span, with_causes};
use crate::nat::hole_punches::{HolePunches, Permits};
use crate::nat::relays::Relays;
use crate::peers::address::ip_of;
use crate::peers::address_book::AddressBook;
use crate::peers::connection_plan::ConnectionPlan;
use crate::peers::redial::{Redial, Target};
use crate::peers::table::Table;
use crate::peers::topology::Topology;
use crate::streams::Incoming;
use crate::transport::bulk;

/// Number of loop iterations after which the task yields.
const BUDGET_STEPS: u32 = 64;
/// Time allowed for connections to close at shutdown.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);
/// Ban duration for a peer's first few stalls. It is short because the peer's machine may only have
/// been suspended.
const STALLED_PAUSE: Duration = Duration::from_secs(1);
/// Timeout for listeners to discover network interfaces. It is needed because a machine may have
/// none.
const INTERFACES_MAX: Duration = Duration::from_millis(250);
/// Maximum number of peers dialled per discovery round.
const DISCOVERY_DIALS: usize = 3;

pub(crate) type DialOutcome = oneshot::Sender<Result<(), CommandError>>;

/// The context of a dial in progress.
#[derive(Default)]
pub(crate) struct DialContext {
    /// The address target in the redial schedule, if any.
    pub(crate) target: Option<Multiaddr>,
    /// The channel for reporting the result, if a caller is waiting.
    pub(crate) outcome: Option<DialOutcome>,
    /// The peer and the route, for a dial in a private mesh.
    pub(crate) route: Option<(PeerId, Route)>,
    /// The permits, if the dial is an attempt at hole punching.
    pub(crate) hole_punch: Option<Permits>,
}

/// The state of the swarm task.
pub(crate) struct Task {
    pub(crate) swarm: Swarm<Behaviour>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) table: Table,
    pub(crate) redial: Redial,
    /// Addresses learned from connections.
    pub(crate) book: AddressBook,
    /// Addresses from the configuration and from commands, which learned addresses must not
    /// displace.
    pub(crate) configured: AddressBook,
    pub(crate) topology: Arc<dyn Topology>,
    pub(crate) planned: Planned,
    pub(crate) plan_updates: watch::Receiver<ConnectionPlan>,
    pub(crate) relays: Relays,
    pub(crate) hole_punches: HolePunches,
    /// The address exchanges of hole punching. Their permits limit their number.
    pub(crate) exchanges: FuturesUnordered<BoxFuture<'static, Exchanged>>,
    punch_offers: Incoming,
    pub(crate) members: Members,
    pub(crate) strikes: Strikes,
    pub(crate) validations: PendingValidations,
    pub(crate) slow_peers: SlowPeers,
    pub(crate) message_ids: MessageIds,
    pub(crate) topics: ChainTopics,
    pub(crate) protocol_version: String,
    pub(crate) kad_protocol: libp2p::StreamProtocol,
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) dials: HashMap<ConnectionId, DialContext>,
    pub(crate) timing: Timing,
    commands: mpsc::Receiver<Command>,
    reports: mpsc::Receiver<Report>,
    member_updates: watch::Receiver<MemberAddresses>,
    metrics: Metrics,
    pub(crate) rng: SplitMix,
    wanted_peers: usize,
    next_discovery: Instant,
    /// `None` while no direct connection has replaced a circuit.
    pub(crate) next_drain_check: Option<Instant>,
    shutdown: CancellationToken,
    _ended: DropGuard,
}

/// The channel ends and shared state that are passed to the swarm task.
pub(crate) struct Wiring {
    pub(crate) hub: Arc<Hub>,
    pub(crate) message_ids: MessageIds,
    pub(crate) commands: mpsc::Receiver<Command>,
    pub(crate) reports: mpsc::Receiver<Report>,
    pub(crate) member_updates: watch::Receiver<MemberAddresses>,
    pub(crate) plan_updates: watch::Receiver<ConnectionPlan>,
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) punch_offers: Incoming,
    pub(crate) metrics: Metrics,
    pub(crate) ended: CancellationToken,
}

impl Task {
    pub(crate) fn new(config: &Config, swarm: Swarm<Behaviour>, wiring: Wiring) -> Self {
        let timing = config.timing;
        let now = clock::now();
        let time_limit = timing
            .handshake
            .saturating_mul(2)
            .saturating_add(timing.identify);

        let mut task = Self {
            table: Table::new(*swarm.local_peer_id(), timing.handshake, timing.identify),
            redial: Redial::new(
                timing.redial_first,
                timing.redial_max,
                time_limit,
                config.seed,
            ),
            book: AddressBook::default(),
            configured: AddressBook::default(),
            topology: Arc::clone(&config.topology),
            planned: Planned::new(config, now),
            plan_updates: wiring.plan_updates,
            relays: Relays::new(config),
            hole_punches: HolePunches::default(),
            exchanges: FuturesUnordered::new(),
            punch_offers: wiring.punch_offers,
            members: Members::new(config, time_limit),
            strikes: Strikes::new(timing.refusal),
            validations: PendingValidations::new(timing.validation),
            slow_peers: SlowPeers::default(),
            message_ids: wiring.message_ids,
            topics: ChainTopics::new(&config.chain),
            protocol_version: config.protocol_version(),
            kad_protocol: crate::behaviour::kad_protocol(&config.chain),
            dials: HashMap::new(),
            rng: SplitMix::new(config.seed),
            // The members of a private mesh know each other from the ledger.
            wanted_peers: if config.is_membership_closed {
                0
            } else {
                config.wanted_peers
            },
            next_discovery: now + timing.discovery,
            next_drain_check: None,
            shutdown: wiring.hub.shutdown.clone(),
            _ended: wiring.ended.drop_guard(),
            timing,
            swarm,
            hub: wiring.hub,
            commands: wiring.commands,
            reports: wiring.reports,
            member_updates: wiring.member_updates,
            events: wiring.events,
            metrics: wiring.metrics,
        };
        task.add_bootstrap(now);
        task
    }

    /// Returns the number of peers below which discovery runs.
    pub(crate) fn wanted_peers(&self) -> usize {
        if self.planned.plan.is_ordinary {
            0
        } else {
            self.wanted_peers
        }
    }

    pub(crate) fn services(&mut self) -> &mut Services {
        &mut self.swarm.behaviour_mut().services.inner
    }

    pub(crate) fn count(&self) -> &LiveNode {
        &self.hub.counters.node
    }

    /// Waits until the wildcard listeners have found a network interface, so that dials can reuse
    /// the listen port. An earlier dial would use a random source port. Peers would then mistake
    /// any NAT for a symmetric NAT.
    async fn await_interfaces(&mut self, listen: &[Multiaddr]) {
        for any in listen
            .iter()
            .filter_map(ip_of)
            .filter(IpAddr::is_unspecified)
        {
            while !self
                .swarm
                .listeners()
                .filter_map(ip_of)
                .any(|ip| !ip.is_loopback() && ip.is_ipv4() == any.is_ipv4())
            {
                let event = self.swarm.select_next_some().await;
                self.on_event(event);
            }
        }
    }

    /// Runs the event loop until shutdown.
    pub(crate) async fn run(mut self, listen: Vec<Multiaddr>, starts_paused: bool) {
        if starts_paused {
            tokio::select! {
                _ = self.member_updates.changed() => self.member_updates.mark_changed(),
                _ = self.plan_updates.changed() => self.follow_plan(),
                () = self.shutdown.cancelled() => return self.hub.close(),
            }
        }
        if tokio::time::timeout(INTERFACES_MAX, self.await_interfaces(&listen))
            .await
            .is_err()
        {
            tracing::debug!("a listener has not found a network interface yet");
        }

        let sleep = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(sleep);
        let mut steps = 0_u32;
        loop {
            tokio::select! {
                event = self.swarm.select_next_some() => self.on_event(event),
                Some(command) = self.commands.recv() => self.on_command(command),
                Some(report) = self.reports.recv() => self.on_report(report),
                Some((peer, stream)) = self.punch_offers.next() => self.on_punch_offer(peer, stream),
                Some(exchanged) = self.exchanges.next() => self.on_exchanged(exchanged),
                Ok(()) = self.member_updates.changed() => {
                    let members = self.member_updates.borrow_and_update().clone();
                    self.set_members(members);
                }
                Ok(()) = self.plan_updates.changed() => self.follow_plan(),
                () = &mut sleep => {}
                () = self.shutdown.cancelled() => break,
            }

            let now = clock::now();
            self.on_time(now);
            let wakeup = self.next_wakeup();
            if sleep.deadline().into_std() != wakeup {
                sleep.as_mut().reset(wakeup.into());
            }

            steps = steps.wrapping_add(1);
            if steps.is_multiple_of(BUDGET_STEPS) {
                tokio::task::yield_now().await;
            }
        }

        Box::pin(self.close()).await;
    }

    /// Closes the lanes, then waits briefly for the connections to close gracefully.
    async fn close(mut self) {
        self.hub.close();
        let peers: Vec<_> = self.swarm.connected_peers().copied().collect();
        for peer in peers {
            // An error means that the peer is already disconnected.
            let _ = self.swarm.disconnect_peer_id(peer);
        }
        let drained = async {
            while self.swarm.connected_peers().next().is_some() {
                self.swarm.select_next_some().await;
            }
        };
        if tokio::time::timeout(SHUTDOWN_GRACE, drained).await.is_err() {
            tracing::debug!("some connections did not close within the shutdown grace period");
        }
    }

    fn next_wakeup(&self) -> Instant {
        let discovery =
            (self.table.verified_count() < self.wanted_peers()).then_some(self.next_discovery);
        let due = [
            self.redial.next_wakeup(),
            self.relays.next_wakeup(),
            self.members.next_wakeup(),
            self.strikes.next_wakeup(),
            self.validations.next_wakeup(),
            self.table.next_wakeup(),
            self.next_drain_check,
            self.hole_punches.next_wakeup(),
            discovery,
        ];
        due.into_iter()
            .flatten()
            .fold(self.planned.next_sweep, Ord::min)
    }

    fn on_time(&mut self, now: Instant) {
        for target in self.redial.due(now) {
            self.dial_target(target);
        }

        self.on_members_time(now);
        self.initiate_punches(now);
        self.relays
            .reserve(now, |circuit| self.swarm.listen_on(circuit).ok());

        for pending in self.validations.overdue(now) {
            self.count().validations_missing.one();
            self.report_validation(
                &pending.message,
                &pending.from.peer,
                gossip::ValidationResult::Ignore,
            );
        }

        for peer in self.strikes.expired_bans(now) {
            let _span = peer_span(&peer).entered();
            tracing::debug!("ban expired");
            self.swarm.behaviour_mut().refused.unblock_peer(peer);
            self.services().gossip.set_application_score(&peer, 0.0);
        }
        for peer in self.strikes.truncated(now) {
            let _span = peer_span(&peer).entered();
            self.count().truncated_frames.one();
            self.strike(now, peer, Violation::Truncated);
        }

        for peer in self.table.unidentified(now) {
            let _span = peer_span(&peer).entered();
            tracing::debug!(timeout = ?self.timing.identify, "refused peer: it did not identify its network in time");
            self.count().unidentified.one();
            self.strikes.refuse_silent(now, peer, self.timing.identify);
            self.disconnect(peer, Refusal::Unidentified);
        }

        if self.next_discovery <= now {
            self.discover(now);
        }
        // Also run this at each regular sweep, which clears the stream activity of circuits that
        // have closed.
        if self.planned.next_sweep <= now || self.next_drain_check.is_some_and(|at| at <= now) {
            self.close_drained_circuits(now);
        }
        if self.planned.next_sweep <= now {
            self.close_idle(now);
        }
    }

    /// Returns the peers in the Kademlia routing table.
    pub(crate) fn discovered(&mut self) -> Vec<PeerId> {
        let mut peers = Vec::new();
        for bucket in self.services().kad.kbuckets() {
            peers.extend(bucket.iter().map(|entry| *entry.node.key.preimage()));
        }
        peers
    }

    /// Dials random peers from the Kademlia routing table if fewer than `wanted_peers` are
    /// connected.
    fn discover(&mut self, now: Instant) {
        let period = u64::try_from(self.timing.discovery.as_millis()).unwrap_or(u64::MAX);
        let pause_ms = (period / 2).saturating_add(self.rng.below(period));
        self.next_discovery = now + Duration::from_millis(pause_ms);
        if self.table.verified_count() >= self.wanted_peers() {
            return;
        }

        // This fails if no peers are known yet. The bootstrap addresses are redialled
        // independently.
        let _ = self.services().kad.bootstrap();
        let mut peers = self.discovered();
        peers.retain(|peer| !self.table.is_connected(peer));
        for _ in 0..DISCOVERY_DIALS.min(peers.len()) {
            let bound = u64::try_from(peers.len()).unwrap_or(u64::MAX);
            let pick = usize::try_from(self.rng.below(bound)).unwrap_or(0);
            let peer = peers.swap_remove(pick);
            self.dial_peer(peer);
        }
    }

    fn dial_target(&mut self, target: Target) {
        match target {
            Target::Peer(peer) => self.dial_peer(peer),
            Target::Address(address) => {
                let options = DialOpts::unknown_peer_id().address(address.clone()).build();
                let context = DialContext {
                    target: Some(address),
                    ..DialContext::default()
                };
                self.dial(options, context);
            }
        }
    }

    /// Dials a peer at all known addresses, unless a dial is in progress or a direct connection
    /// exists.
    pub(crate) fn dial_peer(&mut self, peer: PeerId) {
        if self.table.direct_address(&peer).is_some() {
            return;
        }
        if self.hub.is_membership_closed {
            self.dial_direct(peer)
        } else {
            self.dial_public(peer)
        }
    }

    pub(crate) fn dial(&mut self, options: DialOpts, context: DialContext) {
        let id = options.connection_id();
        let peer = options.get_peer_id();
        match self.swarm.dial(options) {
            Ok(()) => {
                self.dials.insert(id, context);
            }
            // A dial or connection already exists and reports its own result.
            Err(DialError::DialPeerConditionFalse(_)) => {
                if let Some(outcome) = context.outcome {
                    let _ = outcome.send(Ok(()));
                }
            }
            Err(error) => self.dial_failed(peer, context, &error),
        }
    }

    pub(crate) fn dial_failed(
        &mut self,
        peer: Option<PeerId>,
        context: DialContext,
        error: &DialError,
    ) {
        let _span = peer.map(|peer| peer_span(&peer).entered());
        tracing::debug!(reason = with_causes(error), "dial failed");
        let now = clock::now();

        if let Some(peer) = peer
            && context.hole_punch.is_some()
        {
            self.count().hole_punches_failed.one();
            return self.choose_path(now, peer);
        }

        self.count().dial_failures.one();
        if let Some(address) = context.target {
            self.redial.failed(now, &Target::Address(address));
        }
        if let Some(peer) = peer {
            match context.route {
                Some((_, route)) => self.retry_later(now, peer, route),
                None => self.redial.failed(now, &Target::Peer(peer)),
            }
            if !self.table.is_connected(&peer) {
                self.hub.directory.dial_failed(peer);
            }
        }
        if let Some(outcome) = context.outcome {
            let _ = outcome.send(Err(CommandError::Dial {
                reason: error.to_string(),
            }));
        }
    }

    fn on_report(&mut self, report: Report) {
        let _span = peer_span(&report.peer).entered();
        let now = clock::now();
        match report.violation {
            // Ignore duplicate reports. Each of the peer's streams reports the same stall, and some
            // reports arrive after the ban.
            Violation::Stalled
                if self.strikes.is_refused(&report.peer)
                    || !self.table.is_connected(&report.peer) => {}
            Violation::Stalled => {
                self.count().stalled.one();
                self.strikes.refuse_silent(now, report.peer, STALLED_PAUSE);
                self.disconnect(report.peer, Refusal::Stalled);
            }
            Violation::Garbage | Violation::Unexpected | Violation::Misbehaviour => {
                self.strike(now, report.peer, report.violation)
            }
            Violation::Truncated if self.table.is_connected(&report.peer) => {
                self.strikes.review(now, report.peer)
            }
            Violation::Truncated => {}
        }
    }

    fn strike(&mut self, now: Instant, peer: PeerId, violation: Violation) {
        let (count, enough) = self.strikes.strike(now, peer);
        tracing::debug!(
            ?violation,
            strikes = count,
            limit = MAX_STRIKES,
            "peer violated the protocol"
        );
        self.services()
            .gossip
            .set_application_score(&peer, STRIKE_SCORE * f64::from(count));
        if enough {
            self.count().peers_refused.one();
            self.refuse(now, peer, Refusal::Strikes { count });
        }
    }

    /// Disconnects a peer and bans it temporarily.
    pub(crate) fn refuse(&mut self, now: Instant, peer: PeerId, reason: Refusal) {
        self.strikes.refuse(now, peer);
        self.disconnect(peer, reason);
    }

    fn disconnect(&mut self, peer: PeerId, reason: Refusal) {
        tracing::info!(%peer, ?reason, "disconnected and temporarily banned peer");
        self.swarm.behaviour_mut().refused.block_peer(peer);
        self.emit(Event::PeerRefused { peer, reason });
    }

    /// Sends an event to the application, or drops and counts it if the queue is full.
    pub(crate) fn emit(&self, event: Event) {
        if self.events.try_send(event).is_err() {
            self.count().events_dropped.one();
        }
    }

    fn on_event(&mut self, event: SwarmEvent<BehaviourEvent>) {
        if let SwarmEvent::IncomingConnectionError { error, .. } = &event
            && bulk::was_diverted(error)
        {
            return;
        }

        self.metrics.record(&event);
        match event {
            SwarmEvent::Behaviour(BehaviourEvent::Services(event)) => {
                match &event {
                    ServicesEvent::Identify(e) => self.metrics.record(e),
                    ServicesEvent::Ping(e) => self.metrics.record(e),
                    ServicesEvent::Relay(e) => self.metrics.record(e),
                    ServicesEvent::Kad(e) => self.metrics.record(e),
                    ServicesEvent::Gossip(e) => self.metrics.record(e),
                    ServicesEvent::Relayed(_) => {}
                }
                self.on_service(event);
            }
            SwarmEvent::Behaviour(
                BehaviourEvent::LanIpv4(event) | BehaviourEvent::LanIpv6(event),
            ) => self.on_lan(event),
            other => self.on_connection(other),
        }
    }
}
