//! A libp2p peer with its own implementation of the protocols. It ignores all of mesh30k's limits.

#![expect(
    unreachable_code,
    reason = "the `NetworkBehaviour` derive forwards events of the type `!`"
)]

use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::StreamExt;
use libp2p::gossipsub::{self, IdentTopic, MessageAuthenticity, ValidationMode};
use libp2p::identity::Keypair;
use libp2p::multiaddr::Protocol;
use libp2p::swarm::{NetworkBehaviour, SwarmEvent};
use libp2p::{
    Multiaddr, PeerId, Stream, StreamProtocol, Swarm, SwarmBuilder, identify, noise, tcp, yamux,
};
use mesh30k_chain::{GetBlocks, GetTip, SyncRequest};
use mesh30k_ledger::block::Block;
use mesh30k_ledger::codec::{decode, encode};
use mesh30k_ledger::finality::Certificate;
use mesh30k_ledger::types::{Hash, Height};
use mesh30k_runtime::request::Request;
use mesh30k_tests::lane_frame;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// The timeout for the handshake and for sync responses.
const ENTRY_MAX: Duration = Duration::from_secs(10);
/// The capacity of the queue of messages to publish.
const GOSSIP_QUEUE: usize = 64;

/// The lane frame kinds that this peer sends. The protocol defines more.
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

/// A connection to one node, with its own key.
pub(crate) struct Peer {
    streams: libp2p_stream::Control,
    gossip: mpsc::Sender<(IdentTopic, Vec<u8>)>,
    chain: String,
    target: PeerId,
}

impl Peer {
    /// Connects and waits for the identify exchange.
    pub(crate) async fn connect(chain: &str, target: &Multiaddr, key: Keypair) -> Result<Self> {
        let Some(Protocol::P2p(peer)) = target.iter().last() else {
            bail!("{target} does not end in /p2p/PEER")
        };
        let version = format!("/mesh30k/{chain}/1");
        let gossip = gossipsub::ConfigBuilder::default()
            .protocol_id_prefix(format!("/mesh30k/{chain}/gossip"))
            .validation_mode(ValidationMode::Anonymous)
            // Derive the message id from the content. By default, all anonymous messages share one
            // id and only the first is sent.
            .message_id_fn(|message| Hash::of(&message.data).0.into())
            .flood_publish(true)
            .build()?;
        let mut swarm = SwarmBuilder::with_existing_identity(key)
            .with_tokio()
            .with_tcp(
                tcp::Config::default().nodelay(true),
                noise::Config::new,
                yamux::Config::default,
            )?
            .with_behaviour(|key| {
                Ok(Behaviour {
                    identify: identify::Behaviour::new(identify::Config::new(
                        version,
                        key.public(),
                    )),
                    gossip: gossipsub::Behaviour::new(MessageAuthenticity::Anonymous, gossip)?,
                    streams: libp2p_stream::Behaviour::new(),
                })
            })?
            .with_swarm_config(|config| {
                config.with_idle_connection_timeout(Duration::from_secs(3_600))
            })
            .build();
        let streams = swarm.behaviour().streams.new_control();
        swarm.dial(target.clone())?;
        let (entered, entry) = oneshot::channel();
        let (gossip, messages) = mpsc::channel(GOSSIP_QUEUE);
        tokio::spawn(drive(swarm, entered, messages));
        timeout(ENTRY_MAX, entry)
            .await
            .context("no answer in time")?
            .context("refused")?;
        Ok(Self {
            streams,
            gossip,
            chain: chain.to_owned(),
            target: peer,
        })
    }

    /// Opens a stream for a lane.
    pub(crate) async fn lane(&self, name: &str) -> Result<LaneStream> {
        let protocol = StreamProtocol::try_from_owned(format!("/mesh30k/{name}/1"))?;
        Ok(LaneStream(
            self.streams
                .clone()
                .open_stream(self.target, protocol)
                .await?,
        ))
    }

    async fn sync<R: Request<SyncRequest>>(&self, request: R) -> Result<R::Answer> {
        let mut lane = self.lane("sync").await?;
        lane.send(Kind::Request, 1, &encode::<SyncRequest>(&request.into()))
            .await?;
        let (_, answer) = timeout(ENTRY_MAX, lane.answer()).await??;
        Ok(decode(&answer, answer.len())?)
    }

    /// Returns the height and id of the node's latest final block.
    pub(crate) async fn tip(&self) -> Result<(Height, Hash)> {
        self.sync(GetTip).await
    }

    /// Returns the node's latest final block and its certificate.
    pub(crate) async fn last_block(&self) -> Result<(Block, Certificate)> {
        let (height, _) = self.tip().await?;
        let request = GetBlocks {
            from: height,
            to: height,
        };
        let Ok(mut blocks) = self.sync(request).await? else {
            bail!("no blocks")
        };
        blocks.pop().context("no block")
    }

    /// Publishes a message on a topic. Returns `false` if the connection is closed.
    pub(crate) async fn publish(&self, topic: &str, data: Vec<u8>) -> bool {
        self.gossip
            .send((
                IdentTopic::new(format!("/mesh30k/{}/{topic}", self.chain)),
                data,
            ))
            .await
            .is_ok()
    }

    /// Returns whether the node has closed the connection.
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
                // Ignore errors: the topic may have no subscribers yet, and a later message will
                // get through.
                Some((topic, data)) => drop(swarm.behaviour_mut().gossip.publish(topic, data)),
                None => return,
            },
        }
    }
}

/// A stream of a lane's frames.
pub(crate) struct LaneStream(Stream);

impl LaneStream {
    pub(crate) async fn send(&mut self, kind: Kind, id: u64, body: &[u8]) -> Result<()> {
        Ok(lane_frame::write(&mut self.0, kind as u8, id, body).await?)
    }

    /// Returns the kind and body of the next response, skipping the lane's `Ready` frame.
    pub(crate) async fn answer(&mut self) -> Result<(u8, Vec<u8>)> {
        Ok(lane_frame::read_answer(&mut self.0).await?)
    }
}
