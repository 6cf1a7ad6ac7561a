//! Generated nodes that wake or join. They use a real node's snapshot schedulers and retry pauses,
//! but discard the data.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use mesh30k_chain::{
    GetBlocks, GetChunk, GetManifest, GetSetChanges, GetTip, SponsorAnswer, SponsorRequest,
    SyncRequest, TxMessage, request_snapshot_part,
};
use mesh30k_chain_core::{ChunkOutcome, ChunkPlan, ChunkRequest, NextStep, Offer, Offers};
use mesh30k_consensus::finality::snapshot::Manifest;
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::features::topology::AgentRegistration;
use mesh30k_ledger::operation::{Operation, RegisterHost};
use mesh30k_ledger::transaction::Transaction;
use mesh30k_ledger::types::{
    AccountId, AgentClass, Capabilities, Hash, Height, NodeId, TimeMs, TxId, Uftns,
};
use mesh30k_membership::join::retry_backoff;
use mesh30k_membership::reachability::{DialBackRequest, refusal_backoff};
use mesh30k_p2p::{ConnectionPlan, PeerId, RequestError};
use mesh30k_runtime::clock::{monotonic, wall_ms};
use mesh30k_runtime::lanes;
use mesh30k_runtime::request::Request;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::generated_host;
use super::generated_node::{GeneratedNode, World};
use super::population::{REAL_HUBS, VALIDATORS, genesis_node};
use super::tally::Work;

/// The default of `ledger.snapshot_after_blocks`.
const WINDOW_BLOCKS: u64 = 256;
const BLOCKS_PER_ANSWER: u64 = 32;
const TICK: Duration = Duration::from_millis(250);
/// A real node registers again if its transaction is not final after this time.
const FINAL_TIMEOUT: Duration = Duration::from_secs(10);
const VALIDITY_MS: u64 = 120_000;
/// A real node closes its idle connections to the validators within this time after it has
/// registered.
const LINGER: Duration = Duration::from_secs(20);

/// The final registrations by account.
pub(super) type Registrations = BTreeMap<AccountId, TxId>;

/// Restarts a host that is too far behind for block sync. Returns once it has caught up.
pub(super) async fn wake(
    world: Arc<World>,
    id: NodeId,
    hubs: Vec<NodeId>,
) -> Result<Arc<GeneratedNode>> {
    let first = *hubs.first().context("a host has no hub")?;
    let node = generated_host::start(&world, id, hubs, None).await?;
    let tip = catch_up(&node, REAL_HUBS).await?;
    tokio::spawn(generated_host::poll_blocks(Arc::clone(&node), first, tip));
    Ok(node)
}

/// Starts a new node behind NAT that knows only the validators. Returns once a final block has its
/// registration.
pub(super) async fn join(
    world: Arc<World>,
    id: NodeId,
    mut included: watch::Receiver<Registrations>,
) -> Result<TxId> {
    let kept = VALIDATORS
        .filter_map(|id| world.roster.load().peer_of(NodeId(id)))
        .collect();
    let topics = [
        lanes::TOPIC_BLOCK,
        lanes::TOPIC_EVIDENCE,
        lanes::TOPIC_FREEZE,
    ];
    let node = GeneratedNode::start(
        &world,
        id,
        ConnectionPlan {
            kept,
            ..ConnectionPlan::default()
        },
        &topics,
    )
    .await?;
    catch_up(&node, VALIDATORS).await?;

    let genesis = genesis_node(id, None, false)?;
    let account = genesis.account;
    let signed = genesis
        .registration
        .sign(&world.context, &genesis.account, &node.key);
    let agent = AgentRegistration {
        key: node.key.public(),
        class: AgentClass::C,
        capabilities: Capabilities::COMPUTE,
    };
    let op = Operation::RegisterHost(RegisterHost {
        node: Some(signed),
        agents: vec![agent],
    });

    let mut backoff = retry_backoff(id.0);
    let mut attempt = id.0;
    loop {
        let registered = included.borrow().get(&account).copied();
        if let Some(transaction) = registered {
            node.control.set_plan(ConnectionPlan {
                is_ordinary: true,
                ..ConnectionPlan::default()
            });
            tokio::spawn(async move {
                sleep(LINGER).await;
                node.control.shutdown().await;
            });
            return Ok(transaction);
        }

        let validator = connected(&node, VALIDATORS, attempt).await[0];
        let mut tx = Transaction::new(
            &world.context,
            account,
            0,
            TimeMs(wall_ms() + VALIDITY_MS),
            Uftns::ftns(1),
            op.clone(),
        );
        tx.sponsor = world
            .roster
            .load()
            .nodes
            .get(&validator)
            .map(|node| node.record.account);
        let request = TxMessage::Sponsor(SponsorRequest {
            signed: Box::new(tx.sign(&[&node.key])),
            solution: None,
        });

        let answer = node
            .request(validator, lanes::TX, encode(&request).into())
            .await;
        let is_sponsored = answer.is_some_and(|bytes| {
            matches!(decode(&bytes, bytes.len()), Ok(SponsorAnswer::Sponsored(_)))
        });
        world.tally.count(Work::SurgeRequest, is_sponsored);

        let pause = if is_sponsored {
            FINAL_TIMEOUT
        } else {
            backoff.next_delay()
        };
        // The next round finds out whether this timed out.
        let _ =
            tokio::time::timeout(pause, included.wait_for(|all| all.contains_key(&account))).await;
        attempt += 1;
    }
}

/// Follows the chain for all joining nodes, which do not decode the blocks that they get by gossip.
pub(super) async fn watch_registrations(
    node: Arc<GeneratedNode>,
    mut tip: Height,
    all: watch::Sender<Registrations>,
) {
    while !all.is_closed() {
        for block in next_blocks(&node, REAL_HUBS, &mut tip).await {
            all.send_modify(|all| {
                all.extend(
                    block
                        .transactions
                        .iter()
                        .map(|signed| (signed.tx.account, signed.id())),
                )
            });
        }
        sleep(TICK).await;
    }
}

/// Gets a dial-back, a snapshot and the blocks after it from `servers`. Returns the height reached.
async fn catch_up(node: &Arc<GeneratedNode>, servers: Range<u64>) -> Result<Height> {
    connected(node, servers.clone(), 0).await;
    let ((), tip) = tokio::join!(
        check_reachability(node, servers.clone()),
        download(node, servers.clone())
    );
    let mut tip = tip?;
    while next_blocks(node, servers.clone(), &mut tip).await.len() as u64 == BLOCKS_PER_ANSWER {}
    Ok(tip)
}

/// Waits until any of `servers` is connected, and returns the connected ones, rotated by `turn`.
async fn connected(node: &GeneratedNode, servers: Range<u64>, turn: u64) -> Vec<NodeId> {
    loop {
        let is_up = |id: &NodeId| {
            node.world
                .roster
                .load()
                .peer_of(*id)
                .is_some_and(|peer| node.control.is_connected(&peer))
        };
        let mut found: Vec<NodeId> = servers.clone().map(NodeId).filter(is_up).collect();
        if let Some(first) = (turn as usize).checked_rem(found.len()) {
            found.rotate_left(first);
            return found;
        }
        sleep(TICK).await;
    }
}

/// Asks two witnesses to dial a closed port, until one of them answers.
async fn check_reachability(node: &GeneratedNode, witnesses: Range<u64>) {
    let mut backoff = refusal_backoff(node.id.0);
    for turn in node.id.0.. {
        let mut is_known = false;
        for witness in connected(node, witnesses.clone(), turn)
            .await
            .into_iter()
            .take(2)
        {
            let is_answered = node
                .call(witness, DialBackRequest::Ports(vec![1]))
                .await
                .is_some();
            node.world.tally.count(Work::SurgeRequest, is_answered);
            is_known |= is_answered;
        }
        if is_known {
            return;
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Fetches the blocks after `tip` from the first of `servers` that serves them, and advances `tip`.
async fn next_blocks(node: &GeneratedNode, servers: Range<u64>, tip: &mut Height) -> Vec<Block> {
    let request = GetBlocks::after(*tip, BLOCKS_PER_ANSWER);
    let mut turn = node.id.0;
    loop {
        let server = connected(node, servers.clone(), turn).await[0];
        if let Some(Ok(blocks)) = node.call(server, request.clone()).await {
            tip.0 += blocks.len() as u64;
            return blocks.into_iter().map(|(block, _)| block).collect();
        }
        node.world.tally.count(Work::SurgeRequest, false);
        turn += 1;
        sleep(TICK).await;
    }
}

/// The result of one request of a snapshot download.
enum Response {
    Offer(PeerId, Result<Box<Offer>, ChunkOutcome>),
    Chunk(Hash, ChunkRequest<PeerId>, ChunkOutcome),
}

/// Downloads a snapshot from `servers`, and returns its height. A node that has given up all its
/// hubs asks the validators.
async fn download(node: &Arc<GeneratedNode>, servers: Range<u64>) -> Result<Height> {
    let roster = node.world.roster.load();
    let mut offers = Offers::new(WINDOW_BLOCKS, node.id.0);
    let mut requests = JoinSet::new();
    let mut taken: Option<(Hash, Height, ChunkPlan<PeerId>)> = None;

    loop {
        let peers_of = |ids: Range<u64>| {
            ids.filter_map(|id| roster.peer_of(NodeId(id)))
                .collect::<Vec<_>>()
        };
        let mut peers = peers_of(servers.clone());
        peers.retain(|peer| node.control.is_connected(peer) && !offers.is_spent(peer));
        if peers.is_empty() && servers == REAL_HUBS {
            peers = peers_of(VALIDATORS);
        }
        for peer in offers.to_ask(monotonic(), peers) {
            let node = Arc::clone(node);
            requests.spawn(async move { Response::Offer(peer, offer_of(&node, peer).await) });
        }

        match (&mut taken, offers.next_step(monotonic())) {
            (None, NextStep::Take(content)) => {
                let manifest = offers
                    .offer(content)
                    .context("the chosen offer is missing")?
                    .manifest
                    .manifest();
                taken = Some((
                    content,
                    manifest.height(),
                    ChunkPlan::new(manifest.chunks.len()),
                ));
                continue;
            }
            (None, NextStep::NoOffers) => {
                bail!(
                    "node {} got no snapshot, and would have fallen back to block sync",
                    node.id
                )
            }
            (None, _) => {}
            (Some((_, height, plan)), _) if plan.is_complete() => return Ok(*height),
            (Some((content, height, plan)), _) => {
                for peer in offers.sources(*content) {
                    let _ = plan.add_source(peer);
                }
                for ask in plan.due(monotonic()).asks {
                    requests.spawn(chunk_of(Arc::clone(node), *content, *height, ask));
                }
                let is_stuck = plan.is_stuck() && !offers.may_hear_more(monotonic());
                if is_stuck || offers.abandon_if_stalled(*content, plan.idle_ms(monotonic())) {
                    taken = None;
                }
            }
        }

        let response = tokio::select! {
            Some(response) = requests.join_next() => response?,
            () = sleep(TICK) => continue,
        };
        match (response, &mut taken) {
            (Response::Offer(peer, Ok(offer)), _) => offers.on_offer(monotonic(), peer, *offer),
            (Response::Offer(peer, Err(ChunkOutcome::Busy)), _) => {
                offers.on_busy(monotonic(), peer)
            }
            (Response::Offer(peer, Err(_)), _) => offers.on_failed(monotonic(), peer),
            (
                Response::Chunk(of, ChunkRequest { source, chunk }, outcome),
                Some((content, _, plan)),
            ) if of == *content => {
                let was_source = plan.is_source(&source);
                plan.on_outcome(source, chunk, outcome);
                if was_source && !plan.is_source(&source) {
                    offers.on_failed(monotonic(), source);
                }
            }
            (Response::Chunk(..), _) => {}
        }
    }
}

async fn offer_of(node: &GeneratedNode, peer: PeerId) -> Result<Box<Offer>, ChunkOutcome> {
    ask(node, peer, GetTip).await?;
    let Some(part) = ask(node, peer, GetManifest).await? else {
        return Err(ChunkOutcome::Absent);
    };
    let manifest = Manifest::decode(&part.bytes).map_err(|_| ChunkOutcome::Wrong)?;
    let validators = manifest.validators.clone();
    let epoch = manifest.header.epoch;
    let round = manifest.header.round;

    // A real node goes on without a proof, too.
    let _ = ask(node, peer, GetSetChanges { epoch, round }).await;
    let manifest = manifest
        .verify(&node.world.context, &validators, Height(0))
        .map_err(|_| ChunkOutcome::Wrong)?;
    Ok(Box::new(Offer {
        manifest,
        validator_set_changes: Vec::new(),
    }))
}

async fn chunk_of(
    node: Arc<GeneratedNode>,
    content: Hash,
    height: Height,
    request: ChunkRequest<PeerId>,
) -> Response {
    let answer = ask(
        &node,
        request.source,
        GetChunk {
            height,
            index: request.chunk as u32,
        },
    )
    .await;
    let outcome = match answer {
        Ok(Some(_)) => ChunkOutcome::Kept,
        Ok(_) => ChunkOutcome::Absent,
        Err(outcome) => outcome,
    };
    Response::Chunk(content, request, outcome)
}

async fn ask<R: Request<SyncRequest>>(
    node: &GeneratedNode,
    peer: PeerId,
    request: R,
) -> Result<R::Answer, ChunkOutcome> {
    let answer = request_snapshot_part(&node.control, peer, request).await;
    node.world.tally.count(Work::SurgeRequest, answer.is_ok());
    match answer {
        Ok(answer) => Ok(answer),
        Err(RequestError::Busy) => Err(ChunkOutcome::Busy),
        Err(_) => Err(ChunkOutcome::Failed),
    }
}
