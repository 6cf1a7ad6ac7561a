//! A generated hub. It keeps a hub's connections, relays gossip, asks the validators for time and
//! dial-backs, publishes its sector's summaries, and answers placement requests.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use mesh30k_ledger::signing::Domain;
use mesh30k_ledger::types::NodeId;
use mesh30k_membership::control::{ControlMessage, GetClock, SectorGossip};
use mesh30k_membership::reachability::DialBackRequest;
use mesh30k_membership_core::lead::{ALIVE_EVERY_US, summary_period_us};
use mesh30k_p2p::{ConnectionPlan, Inbound, Lane, port_of};
use mesh30k_runtime::lanes;
use tokio::time::sleep;

use super::generated_node::{GeneratedNode, TIME_SOURCES, World};
use super::generated_sector::GeneratedSector;
use super::population::{VALIDATORS, is_real};
use super::tally::Work;

const TOPICS: [&str; 4] = [
    lanes::TOPIC_BLOCK,
    lanes::TOPIC_EVIDENCE,
    lanes::TOPIC_FREEZE,
    lanes::TOPIC_SUMMARY,
];
/// A hub checks its reachability this often, with this many validators.
const DIAL_BACK_EVERY: Duration = Duration::from_secs(60);
const WITNESSES: usize = 2;
/// Number of other gossip relays that a relay dials.
const RELAY_DIALS: usize = 4;

/// A voter of a generated sector. Clones share the same state.
#[derive(Clone)]
pub(super) struct GeneratedHub {
    node: Arc<GeneratedNode>,
    sector: Arc<GeneratedSector>,
}

impl GeneratedHub {
    /// Starts a hub. It runs until the runtime is dropped. Unless it is one of the `relays`, it
    /// only publishes gossip.
    pub(super) async fn start(
        world: &Arc<World>,
        id: NodeId,
        sector: Arc<GeneratedSector>,
        relays: &[NodeId],
    ) -> Result<Self> {
        let roster = world.roster.load();
        let topics: &[&str] = if relays.contains(&id) { &TOPICS } else { &[] };
        let later_relays = relays
            .iter()
            .skip_while(|relay| **relay != id)
            .skip(1)
            .take(RELAY_DIALS)
            .copied();
        let real_hubs = roster
            .backbone_of(id)
            .into_iter()
            .filter(|hub| is_real(*hub));
        let peers = VALIDATORS.map(NodeId).chain(real_hubs).chain(later_relays);
        let kept = peers.filter_map(|node| roster.peer_of(node)).collect();

        let plan = ConnectionPlan {
            kept,
            is_relay: true,
            ..ConnectionPlan::default()
        };
        let hub = Self {
            node: GeneratedNode::start(world, id, plan, topics).await?,
            sector,
        };

        for lane in [lanes::CONTROL, lanes::SYNC, lanes::DIAL_BACK] {
            let mut inbox = hub.node.control.accept(lane)?;
            let hub = hub.clone();
            tokio::spawn(async move {
                while let Some(inbound) = inbox.recv().await {
                    tokio::spawn(hub.clone().serve(lane, inbound));
                }
            });
        }

        let sources = VALIDATORS.map(NodeId).take(TIME_SOURCES).collect();
        tokio::spawn(Arc::clone(&hub.node).ask_for_time(sources, GetClock));
        tokio::spawn(hub.clone().check_reachability());
        if hub.is_coordinator() {
            let summary_us = summary_period_us(roster.sectors.len());
            tokio::spawn(hub.clone().repeat(summary_us, Self::publish_summary));
            if summary_us > ALIVE_EVERY_US {
                tokio::spawn(hub.clone().repeat(ALIVE_EVERY_US, |hub| {
                    _ = hub.publish(&hub.sector.keepalive())
                }));
            }
        }
        Ok(hub)
    }

    pub(super) fn is_coordinator(&self) -> bool {
        self.sector.claim.coordinator.node == self.node.id
    }

    pub(super) fn publish_summary(&self) {
        self.node.world.tally.count(
            Work::Summary,
            self.publish(&self.sector.summary(self.node.stamp())),
        );
    }

    fn publish(&self, message: &SectorGossip) -> bool {
        let signed = self.node.envelope(message).sign(
            Domain::Summary,
            &self.node.world.context,
            &self.node.key,
        );
        signed.encode().is_ok_and(|bytes| {
            self.node
                .control
                .publish(lanes::TOPIC_SUMMARY, bytes.into())
                .is_ok()
        })
    }

    /// Calls `action` once per period. The sectors take turns at even intervals.
    async fn repeat(self, period_us: i64, action: fn(&Self)) {
        let period = Duration::from_micros(period_us.unsigned_abs());
        let sectors = self.node.world.roster.load().sectors.len();
        sleep(period.mul_f64(f64::from(self.sector.id().0) / sectors as f64)).await;
        loop {
            action(&self);
            sleep(period).await;
        }
    }

    async fn check_reachability(self) {
        let node = &self.node;
        node.stagger(DIAL_BACK_EVERY).await;
        let request = DialBackRequest::Ports(
            node.control
                .listen_addresses()
                .iter()
                .filter_map(port_of)
                .collect(),
        );
        loop {
            for witness in self.validators().take(WITNESSES) {
                let answer = node.call(witness, request.clone()).await;
                node.world.tally.count(Work::DialBack, answer.is_some());
            }
            sleep(DIAL_BACK_EVERY).await;
        }
    }

    /// Answers a request. A validator answers those that need a ledger, which only the few real
    /// nodes send.
    async fn serve(self, lane: Lane, inbound: Inbound) {
        let (
            Inbound {
                body,
                reply: Some(reply),
                ..
            },
            node,
        ) = (inbound, &self.node)
        else {
            return;
        };
        let request = if lane == lanes::CONTROL {
            node.open(&body)
        } else {
            None
        };
        let answer = match request.and_then(|request| self.answer(request)) {
            Some(answer) => Some(answer),
            None => {
                node.request(self.validators().next().unwrap_or_default(), lane, body)
                    .await
            }
        };
        match answer {
            Some(answer) => reply.send(answer),
            None => reply.refuse("the validator did not answer"),
        }
    }

    fn answer(&self, message: ControlMessage) -> Option<Bytes> {
        match message {
            ControlMessage::WhoLeads { sector } if sector == self.sector.id() => {
                Some(self.node.seal(&Some(self.sector.claim.clone())))
            }
            ControlMessage::FindHosts {
                search,
                requester,
                limit,
                ..
            } => {
                let hosts = self
                    .sector
                    .hosts(&search, requester, limit, self.node.stamp());
                self.node
                    .world
                    .tally
                    .count(Work::Search, !hosts.batches.is_empty());
                Some(self.node.seal(&Some(hosts)))
            }
            _ => None,
        }
    }

    /// Returns the validators in an endless cycle, which starts at a different one for each hub.
    fn validators(&self) -> impl Iterator<Item = NodeId> + use<> {
        VALIDATORS
            .map(NodeId)
            .cycle()
            .skip(self.node.id.0 as usize % VALIDATORS.count())
    }
}
