//! The part that generated hubs and hosts share: a real libp2p swarm with a registered key, and the
//! control lane.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use mesh30k_chain::RosterTopology;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_membership::control::ControlMessage;
use mesh30k_membership::probe::network_name;
use mesh30k_membership_core::heartbeat::AgentReport;
use mesh30k_membership_core::impedance::Impedance;
use mesh30k_p2p::{
    Config, ConnectionPlan, Control, Event, Events, Lane, ValidationResult, keypair_from_seed,
};
use mesh30k_runtime::clock::wall_us;
use mesh30k_runtime::lanes;
use mesh30k_runtime::request::{Request, Table, call};
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_types::time::TimeUs;
use mesh30k_types::wire::{Envelope, EnvelopeCodec, Hlc, MAX_BODY_BYTES};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::population::key_of;
use super::tally::{Tally, Work};
use crate::tools::SplitMix64;

/// Timeout of every request. It exceeds the longest time for which a hub holds a poll.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const MESSAGE_TTL_US: i64 = 30_000_000;
/// Interval between the exchanges of a converged clock with each of its sources.
pub(super) const CLOCK_EVERY: Duration = Duration::from_secs(10);
/// Number of time sources of a node.
pub(super) const TIME_SOURCES: usize = 3;

/// What all generated nodes share.
pub(super) struct World {
    pub(super) context: ChainContext,
    pub(super) roster: SharedRoster,
    pub(super) tally: Tally,
}

/// A node without a ledger. Its mesh time is the system time, because all nodes share one machine.
pub(super) struct GeneratedNode {
    pub(super) id: NodeId,
    pub(super) key: SecretKey,
    pub(super) control: Control,
    pub(super) world: Arc<World>,
    codec: Mutex<EnvelopeCodec>,
}

impl GeneratedNode {
    /// Starts a swarm that follows `plan` and relays `topics`. Only a hub listens. A joining node
    /// is not on the roster, and `id` only selects its key.
    pub(super) async fn start(
        world: &Arc<World>,
        id: NodeId,
        plan: ConnectionPlan,
        topics: &[&str],
    ) -> Result<Arc<Self>> {
        let key = key_of(id);
        let roster = world.roster.load();
        let mut config = Config::new(
            network_name(&world.context),
            keypair_from_seed(key.to_seed())?,
            id.0,
        );
        if let Some(entry) = roster.nodes.get(&id)
            && !plan.is_ordinary
        {
            config.listen.extend(entry.addresses());
        }
        config.classifier = world.roster.classifier();
        config.topology = Arc::new(RosterTopology {
            roster: world.roster.clone(),
            own: config.keypair.public().to_peer_id(),
        });
        config.wanted_peers = 0;

        let (control, events) = mesh30k_p2p::spawn(config)?;
        control.listen_at_relays(plan.is_ordinary)?;
        control.set_plan(plan);
        for topic in topics {
            control.subscribe(topic).await?;
        }

        let codec = Mutex::new(EnvelopeCodec::new(&world.context, id, 0));
        let node = Arc::new(Self {
            id,
            key,
            control,
            world: Arc::clone(world),
            codec,
        });
        tokio::spawn(Arc::clone(&node).relay_gossip(events));
        Ok(node)
    }

    /// Waits for this node's own part of `period`, so that the nodes do not all act at once.
    pub(super) async fn stagger(&self, period: Duration) {
        sleep(period.mul_f64(SplitMix64::new(self.id.0).below(1_000) as f64 / 1e3)).await;
    }

    pub(super) fn stamp(&self) -> Hlc {
        self.codec.lock().stamp(mesh_now())
    }

    pub(super) fn envelope(&self, message: &impl BorshSerialize) -> Envelope {
        let now = mesh_now();
        let body = encode(message);
        self.codec
            .lock()
            .seal(now, now.plus_us(MESSAGE_TTL_US), body)
    }

    /// Encodes a message for the control lane or the event lane.
    pub(super) fn seal(&self, message: &impl BorshSerialize) -> Bytes {
        self.envelope(message).encode().unwrap_or_default().into()
    }

    pub(super) fn open<T: BorshDeserialize + BorshSerialize>(&self, bytes: &[u8]) -> Option<T> {
        let envelope = self.codec.lock().open(mesh_now(), bytes).ok()?;
        decode(&envelope.body, MAX_BODY_BYTES).ok()
    }

    /// Sends a request without an envelope, and returns `None` if it fails.
    pub(super) async fn call<T: Table, R: Request<T>>(
        &self,
        to: NodeId,
        request: R,
    ) -> Option<R::Answer> {
        let peer = self.world.roster.load().peer_of(to)?;
        call(&self.control, peer, request).await.ok()
    }

    /// Sends an encoded request, and returns `None` if it fails.
    pub(super) async fn request(&self, to: NodeId, lane: Lane, body: Bytes) -> Option<Bytes> {
        let peer = self.world.roster.load().peer_of(to)?;
        self.control
            .request(peer, lane, body, REQUEST_TIMEOUT)
            .await
            .ok()
    }

    /// Sends a control request, and counts it as `work`. Returns `None` if it fails or is refused.
    pub(super) async fn ask<R: Request<ControlMessage>>(
        &self,
        to: NodeId,
        request: R,
        work: Work,
        is_served: impl FnOnce(&R::Answer) -> bool,
    ) -> Option<R::Answer> {
        let message: ControlMessage = request.into();
        let bytes = self.request(to, lanes::CONTROL, self.seal(&message)).await;
        let answer = bytes.and_then(|bytes| self.open(&bytes)).filter(is_served);
        self.world.tally.count(work, answer.is_some());
        answer
    }

    /// Asks each source for the time, at the pace of a converged clock. Never returns.
    pub(super) async fn ask_for_time<T>(
        self: Arc<Self>,
        sources: Vec<NodeId>,
        request: impl Request<ControlMessage, Answer = Option<T>> + Clone,
    ) {
        self.stagger(CLOCK_EVERY).await;
        loop {
            for source in &sources {
                self.ask(
                    *source,
                    request.clone(),
                    Work::ClockExchange,
                    Option::is_some,
                )
                .await;
            }
            sleep(CLOCK_EVERY).await;
        }
    }

    /// Accepts all gossip without verifying it, which keeps the generators cheap.
    async fn relay_gossip(self: Arc<Self>, mut events: Events) {
        while let Some(event) = events.recv().await {
            let Event::Gossip { topic, token, .. } = event else {
                continue;
            };
            let is_accepted = self
                .control
                .validate(token, ValidationResult::Accept)
                .is_ok();
            if topic == lanes::TOPIC_BLOCK {
                self.world.tally.count(Work::GossipedBlock, is_accepted);
            }
        }
    }
}

pub(super) fn mesh_now() -> TimeUs {
    TimeUs(wall_us())
}

/// Returns a generated agent's report. The delays differ between agents, so that summaries have a
/// realistic size.
pub(super) fn report_of(agent: AgentId) -> AgentReport {
    let one_way_us = 10_000 + SplitMix64::new(agent.0).below(50_000);
    let impedance = Impedance {
        one_way_p50_us: one_way_us,
        one_way_p95_us: one_way_us + 5_000,
        processing_p50_us: 1_000,
        processing_p95_us: 2_000,
        ..Impedance::default()
    };
    AgentReport {
        impedance,
        ..AgentReport::unmeasured(agent)
    }
}
