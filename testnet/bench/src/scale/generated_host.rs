//! A generated ordinary node behind NAT. It does everything that an idle node does, but only with
//! its real hubs.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_arrival::{Bundled, Message};
use mesh30k_arrival_core::event::{AgentAnswer, AnswerBody, HostReply, Probe};
use mesh30k_chain::{GetTip, NextBlocks};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{Height, NodeId};
use mesh30k_membership::control::{
    ControlMessage, ControlNotice, GetMeshClock, PollFeed, PollHealth,
};
use mesh30k_membership_core::heartbeat::{HEARTBEAT_INTERVAL_US, HeartbeatSender};
use mesh30k_membership_core::lead::SectorFeed;
use mesh30k_p2p::{ConnectionPlan, Inbox};
use mesh30k_runtime::clock::{wall_ms, wall_us};
use mesh30k_runtime::lanes;
use mesh30k_types::time::LocalTimeUs;
use tokio::sync::watch;
use tokio::time::sleep;

use super::generated_node::{GeneratedNode, TIME_SOURCES, World, mesh_now, report_of};
use super::population::is_real;
use super::tally::Work;
use crate::tools::now;

pub(super) const HEARTBEAT_EVERY: Duration =
    Duration::from_micros(HEARTBEAT_INTERVAL_US.unsigned_abs());
/// A node polls each of its hubs for mesh health for this long, in turn.
const HEALTH_TURN: Duration = Duration::from_secs(60);
/// Pause between two health polls, as in a real node.
const HEALTH_GAP: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Starts a host with these regular hubs, best first. It runs until the runtime is dropped.
///
/// A host of another sector only has a real node as its outside hub, so it sends no heartbeats and
/// polls no blocks. Without a `tip`, the caller starts [`poll_blocks`] once the host has caught up.
pub(super) async fn start(
    world: &Arc<World>,
    id: NodeId,
    hubs: Vec<NodeId>,
    tip: Option<Height>,
) -> Result<Arc<GeneratedNode>> {
    let roster = world.roster.load();
    let real = || hubs.iter().copied().filter(|hub| is_real(*hub));
    let plan = ConnectionPlan {
        kept: real().filter_map(|hub| roster.peer_of(hub)).collect(),
        relays: real()
            .filter(|hub| roster.is_hub(*hub))
            .filter_map(|hub| roster.peer_of(hub))
            .collect(),
        is_ordinary: true,
        leaves_bootstrap: true,
        ..ConnectionPlan::default()
    };
    let node = GeneratedNode::start(
        world,
        id,
        plan,
        &[lanes::TOPIC_EVIDENCE, lanes::TOPIC_FREEZE],
    )
    .await?;

    if let Some(&first) = hubs.first().filter(|first| is_real(**first)) {
        let agent = *roster
            .hosted_by(id)
            .next()
            .with_context(|| format!("node {id} has no agent"))?;
        let (feed, news) = watch::channel(SectorFeed::default());
        let sources = real().take(TIME_SOURCES).collect();
        tokio::spawn(Arc::clone(&node).ask_for_time(sources, GetMeshClock));
        if let Some(tip) = tip {
            tokio::spawn(poll_blocks(Arc::clone(&node), first, tip));
        }
        tokio::spawn(poll_feed(Arc::clone(&node), first, agent, feed));
        tokio::spawn(send_heartbeats(Arc::clone(&node), first, agent, news));
        tokio::spawn(answer_probes(
            Arc::clone(&node),
            node.control.accept(lanes::EVENT)?,
        ));
        tokio::spawn(answer_pings(
            Arc::clone(&node),
            node.control.accept(lanes::CONTROL)?,
        ));
    }

    tokio::spawn(poll_health(Arc::clone(&node), hubs));
    Ok(node)
}

pub(super) async fn poll_blocks(node: Arc<GeneratedNode>, hub: NodeId, mut after: Height) {
    loop {
        match node.call(hub, NextBlocks { after }).await {
            Some(Ok(blocks)) => {
                for (block, _) in blocks {
                    node.world
                        .tally
                        .count(Work::PolledBlock, block.header.height == after.next());
                    after = block.header.height;
                }
            }
            _ => {
                node.world.tally.count(Work::PolledBlock, false);
                sleep(RETRY_PAUSE).await;
                // A hub that started from a snapshot lacks the blocks before it.
                if let Some((height, _)) = node.call(hub, GetTip).await {
                    after = after.max(height);
                }
            }
        }
    }
}

async fn poll_feed(
    node: Arc<GeneratedNode>,
    hub: NodeId,
    agent: AgentRecord,
    feed: watch::Sender<SectorFeed>,
) {
    let sector = agent.cluster.sector;
    let mut term = 0;
    let mut cursor = None;
    loop {
        let answer = node
            .ask(
                hub,
                PollFeed {
                    sector,
                    term,
                    cursor,
                },
                Work::FeedPoll,
                Option::is_some,
            )
            .await;
        if let Some(Some((news, claim))) = answer {
            feed.send_modify(|feed| {
                feed.apply(mesh_now(), news, u32::MAX, |cluster| {
                    cluster.sector == sector
                })
            });
            if let Some(claim) = claim {
                term = claim.coordinator.term;
            }
            cursor = Some(feed.borrow().cursor());
        } else {
            sleep(RETRY_PAUSE).await;
        }
    }
}

async fn poll_health(node: Arc<GeneratedNode>, hubs: Vec<NodeId>) {
    for &hub in hubs
        .iter()
        .cycle()
        .skip(node.id.0 as usize % hubs.len().max(1))
    {
        let end = now() + HEALTH_TURN;
        let mut known = None;
        while is_real(hub) && now() < end {
            match node
                .ask(hub, PollHealth { known }, Work::HealthPoll, |_| true)
                .await
            {
                Some(bulletin) => known = bulletin.map(|it| it.hash()).or(known),
                _ => sleep(RETRY_PAUSE).await,
            }
            sleep(HEALTH_GAP).await;
        }
        sleep(end.saturating_duration_since(now())).await;
    }
}

/// Sends heartbeats to the cluster lead, or to `hub` while there is none. Each counts once the feed
/// shows its commit.
async fn send_heartbeats(
    node: Arc<GeneratedNode>,
    hub: NodeId,
    agent: AgentRecord,
    feed: watch::Receiver<SectorFeed>,
) {
    let mut sender = HeartbeatSender::new(node.id, wall_ms());
    let mut counted = 0;
    node.stagger(HEARTBEAT_EVERY).await;

    while sender.observe(report_of(agent.id)).is_ok() {
        let committed = feed.borrow().committed;
        if committed > counted {
            counted = committed;
            sender.on_committed(committed);
            node.world.tally.count(Work::Heartbeat, true);
        }

        let lead = feed
            .borrow()
            .leases
            .holder(agent.cluster, mesh_now())
            .map_or(hub, |(lead, _)| lead);
        if let Some((batch, peer)) = sender
            .poll(mesh_now(), node.stamp())
            .zip(node.world.roster.load().peer_of(lead))
        {
            let batch = batch.sign(&node.world.context, &node.key);
            let notice = ControlMessage::Notice(ControlNotice::Batch {
                sector: agent.cluster.sector,
                batch,
            });
            // A lost heartbeat shows up as a missing commit.
            let _ = node
                .control
                .notify(peer, lanes::CONTROL, node.seal(&notice));
        }
        sleep(HEARTBEAT_EVERY).await;
    }
}

/// Answers the probes with which a cluster lead measures its agents' delays.
async fn answer_probes(node: Arc<GeneratedNode>, mut inbox: Inbox) {
    while let Some(inbound) = inbox.recv().await {
        let Some(Message::Bundle { items }) = node.open(&inbound.body) else {
            continue;
        };
        for item in items {
            let Bundled::Probe {
                probe:
                    Probe {
                        cluster,
                        seq,
                        work,
                        agents,
                    },
                ..
            } = item
            else {
                continue;
            };

            let at = LocalTimeUs(wall_us());
            let work_us = work.then_some(0);
            let body = AnswerBody::Probe {
                seq,
                received: at,
                answered: at,
                work_us,
                host_clock: None,
                waited_us: 0,
            };
            let answers = agents
                .into_iter()
                .map(|agent| AgentAnswer {
                    agent,
                    slot: agent,
                    body: body.clone(),
                })
                .collect();

            let reply = Message::Bundle {
                items: vec![Bundled::Answers(HostReply {
                    cluster,
                    host: node.id,
                    answers,
                })],
            };
            let is_sent = node
                .control
                .notify(inbound.peer, lanes::EVENT, node.seal(&reply))
                .is_ok();
            node.world.tally.count(Work::Probe, is_sent);
        }
    }
}

/// Answers the failure detector.
async fn answer_pings(node: Arc<GeneratedNode>, mut inbox: Inbox) {
    while let Some(inbound) = inbox.recv().await {
        if let Some(reply) = inbound.reply {
            reply.send(node.seal(&()));
        }
    }
}
