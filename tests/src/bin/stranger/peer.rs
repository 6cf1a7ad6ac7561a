//! A libp2p peer that keeps none of this project's limits: it speaks the protocols by hand.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::{AsyncReadExt, AsyncWriteExt, StreamExt};
use libp2p::gossipsub::{self, IdentTopic, MessageAuthenticity, ValidationMode};
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::{NetworkBehaviour, SwarmEvent};
use libp2p::{Multiaddr, PeerId, Stream, StreamProtocol, Swarm, SwarmBuilder, identify, noise, tcp, yamux};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::finality::Certificate;
use mesh30k_ledger::types::{Hash, Height};
use mesh30k_ledger_service::{SyncAnswer, SyncRequest};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// How long a peer may take to let this one in.
const ENTRY_MAX: Duration = Duration::from_secs(10);
/// What a frame's length field counts besides the body: kind and id.
const COUNTED_HEADER_BYTES: usize = 9;
/// Messages that may wait to be published.
const GOSSIP_QUEUE: usize = 64;

/// What a frame of a lane is; more are known to the protocol.
#[derive(Clone, Copy)]
pub(crate) enum Kind {
    Notice = 0,
    Request = 1,
}

#[derive(NetworkBehaviour)]
struct Behaviour {
    identify: identify::Behaviour,
    gossip: gossipsub::Behaviour,
    streams: libp2p_stream::Behaviour,
}

/// One connection to one node, under a key of its own.
pub(crate) struct Peer {
    streams: libp2p_stream::Control,
    gossip: mpsc::Sender<(IdentTopic, Vec<u8>)>,
    chain: String,
    target: PeerId,
}

impl Peer {
    /// Connects and waits until both sides have said who they are.
    pub(crate) async fn connect(chain: &str, target: &Multiaddr, key: Keypair) -> Result<Self> {
        let Some(Protocol::P2p(peer)) = target.iter().last() else { bail!("{target} does not end in /p2p/PEER") };
        let version = format!("/mesh30k/{chain}/1");
        let gossip = gossipsub::ConfigBuilder::default()
            .protocol_id_prefix(format!("/mesh30k/{chain}/gossip"))
            .validation_mode(ValidationMode::Anonymous)
            // Anonymous messages all have the same id otherwise, and only the first would leave.
            .message_id_fn(|message| Hash::of(&message.data).0.into())
            .flood_publish(true)
            .build()?;
        let mut swarm = SwarmBuilder::with_existing_identity(key)
            .with_tokio()
            .with_tcp(tcp::Config::default().nodelay(true), noise::Config::new, yamux::Config::default)?
            .with_behaviour(|key| {
                Ok(Behaviour {
                    identify: identify::Behaviour::new(identify::Config::new(version, key.public())),
                    gossip: gossipsub::Behaviour::new(MessageAuthenticity::Anonymous, gossip)?,
                    streams: libp2p_stream::Behaviour::new(),
                })
            })?
            .with_swarm_config(|config| config.with_idle_connection_timeout(Duration::from_secs(3_600)))
            .build();
        let streams = swarm.behaviour().streams.new_control();
        swarm.dial(target.clone())?;
        let (entered, entry) = oneshot::channel();
        let (gossip, messages) = mpsc::channel(GOSSIP_QUEUE);
        tokio::spawn(drive(swarm, entered, messages));
        timeout(ENTRY_MAX, entry).await.context("no answer in time")?.context("refused")?;
        Ok(Self { streams, gossip, chain: chain.to_owned(), target: peer })
    }

    /// Opens a stream of a lane.
    pub(crate) async fn lane(&self, name: &str) -> Result<LaneStream> {
        let protocol = StreamProtocol::try_from_owned(format!("/mesh30k/{name}/1"))?;
        Ok(LaneStream(self.streams.clone().open_stream(self.target, protocol).await?))
    }

    async fn sync(&self, request: &SyncRequest) -> Result<SyncAnswer> {
        let mut lane = self.lane("sync").await?;
        lane.send(Kind::Request, 1, &encode(request)).await?;
        let (_, answer) = timeout(ENTRY_MAX, lane.answer()).await??;
        Ok(decode(&answer, answer.len())?)
    }

    /// Height and id of the node's last final block.
    pub(crate) async fn tip(&self) -> Result<(Height, Hash)> {
        let SyncAnswer::Tip { height, block } = self.sync(&SyncRequest::Tip).await? else { bail!("no tip") };
        Ok((height, block))
    }

    /// The node's last final block.
    pub(crate) async fn last_block(&self) -> Result<(Block, Certificate)> {
        let (height, _) = self.tip().await?;
        let request = SyncRequest::Blocks { from: height, to: height };
        let SyncAnswer::Blocks(mut blocks) = self.sync(&request).await? else { bail!("no blocks") };
        blocks.pop().context("no block")
    }

    /// Sends a message to the topic; false once the connection is gone.
    pub(crate) async fn publish(&self, topic: &str, data: Vec<u8>) -> bool {
        self.gossip.send((IdentTopic::new(format!("/mesh30k/{}/{topic}", self.chain)), data)).await.is_ok()
    }

    /// Whether the node has ended the connection.
    pub(crate) fn is_closed(&self) -> bool {
        self.gossip.is_closed()
    }
}

/// Runs the swarm until its connection is closed.
async fn drive(
    mut swarm: Swarm<Behaviour>,
    entered: oneshot::Sender<()>,
    mut messages: mpsc::Receiver<(IdentTopic, Vec<u8>)>,
) {
    let mut entered = Some(entered);
    loop {
        tokio::select! {
            event = swarm.select_next_some() => match event {
                SwarmEvent::Behaviour(BehaviourEvent::Identify(identify::Event::Received { .. })) => {
                    entered.take().map(|entered| entered.send(()));
                }
                SwarmEvent::ConnectionClosed { .. } | SwarmEvent::OutgoingConnectionError { .. } => return,
                _ => {}
            },
            message = messages.recv() => match message {
                // Nobody may have subscribed yet: the next one finds somebody.
                Some((topic, data)) => drop(swarm.behaviour_mut().gossip.publish(topic, data)),
                None => return,
            },
        }
    }
}

/// A stream of frames: `length u32 BE | kind u8 | id u64 BE | body`.
pub(crate) struct LaneStream(Stream);

impl LaneStream {
    pub(crate) async fn send(&mut self, kind: Kind, id: u64, body: &[u8]) -> Result<()> {
        let length = u32::try_from(COUNTED_HEADER_BYTES + body.len())?;
        let frame = [&length.to_be_bytes()[..], &[kind as u8], &id.to_be_bytes(), body].concat();
        self.0.write_all(&frame).await?;
        Ok(self.0.flush().await?)
    }

    /// Kind and body of the next answer; the frame that says that the lane is served is passed over.
    pub(crate) async fn answer(&mut self) -> Result<(u8, Vec<u8>)> {
        const READY: u8 = 5;
        loop {
            let mut head = [0; 4 + COUNTED_HEADER_BYTES];
            self.0.read_exact(&mut head).await?;
            let [a, b, c, d, kind, ..] = head;
            let length = u32::from_be_bytes([a, b, c, d]) as usize;
            let mut body = vec![0; length.saturating_sub(COUNTED_HEADER_BYTES)];
            self.0.read_exact(&mut body).await?;
            if kind != READY {
                return Ok((kind, body));
            }
        }
    }
}
