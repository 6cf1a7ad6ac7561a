//! Peer-to-peer messaging on libp2p, with bounded resource use.
//!
//! This crate connects the nodes of a network that any peer may join. It provides peer discovery,
//! circuit relays, gossip and request-response messaging. Payloads are opaque bytes; the crate
//! knows nothing about ledgers or agents.
//!
//! # Main types
//!
//! - [`spawn()`] starts the swarm task from a [`Config`] and returns a [`Control`] and an
//!   [`Events`] stream.
//! - [`Control`] is the cloneable handle for dialling peers, publishing gossip and sending
//!   messages.
//! - [`Events`] reports peer changes, listen addresses and incoming gossip.
//! - [`Lane`] is a named protocol for requests and one-way notices. [`Control::accept`] returns its
//!   [`Inbox`].
//!
//! # Gossip and lanes
//!
//! Gossip broadcasts small messages to all subscribers of a topic. A message is forwarded only
//! after the application has accepted it with a [`ValidationResult`]. All other traffic is
//! point-to-point and uses lanes, with one long-lived outbound stream per peer and lane. Order is
//! preserved only within a stream, and messages are never resent automatically.
//!
//! The streams of a [`Lane::bulk`] use a second connection to the peer, so that files and tunnels
//! do not delay other messages.
//!
//! # Denial-of-service protection
//!
//! - All queues and buffers are bounded. The limits are in [`Limits`] and the exported constants,
//!   and [`Counters`] records what is dropped.
//! - The application assigns each peer a [`PeerClass`]: unregistered, member or validator. Capacity
//!   is shared out per peer, [`AddressPrefix`] and class, so a Sybil attack cannot use up the
//!   validators' share.
//! - A [`RateLimit`] limits the rate and concurrency of one kind of message.
//! - Peers that belong to another chain, stall or repeatedly violate the protocol are disconnected
//!   and temporarily banned.
//!
//! # NAT traversal
//!
//! Two registered nodes that meet through a relay try TCP hole punching (DCUtR), and retry with
//! backoff. If they get a direct connection, lanes move to it without loss, and the circuit closes
//! after its last stream. Otherwise they keep using the relay. [`PeerInfo::is_relayed`] tells which
//! path is in use.
//!
//! # Public networks
//!
//! A [`ConnectionPlan`] names the peers that a node keeps connected, and the application's
//! [`Topology`] supplies addresses and roles on demand. An *ordinary* node keeps only a few
//! connections. It takes no part in discovery or in the gossipsub mesh: its peers push gossip to it
//! directly. Other connections to or from it close when they are idle.
//!
//! # Private meshes
//!
//! With [`Config::is_membership_closed`], an unregistered peer is a *guest*. It may use only lanes
//! that are [`Lane::open_to_guests`], and only for a short time. This node may still send requests
//! to a guest, because its own list of members may be out of date. [`Control::set_members`] keeps a
//! connection to every member, directly or through another member as a relay.
//!
//! # Versions
//!
//! A peer whose [`Version`] is too far from this node's does not count as connected, and gets no
//! lane messages. It is not banned, and its connection stays open, so that both sides can report it
//! through [`Control::incompatible`].
//!
//! A peer of an adjacent minor release counts as connected, takes part in gossip and may use the
//! lanes that are [`Lane::stable`]. All other lanes and tunnels need the same minor release.
//!
//! # Example
//!
//! One node sends a request to another over loopback TCP.
//!
//! ```
//! use std::time::Duration;
//!
//! use mesh30k_p2p::{Config, Event, Lane, PeerClass, PeerClassifier, keypair_from_seed, spawn};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let start = |seed: u8| -> Result<_, Box<dyn std::error::Error>> {
//!     let mut config = Config::new("example", keypair_from_seed([seed; 32])?, seed.into());
//!     config.listen = vec!["/ip4/127.0.0.1/tcp/0".parse()?];
//!     // A real node looks the peer up in the ledger here.
//!     config.classifier = PeerClassifier::new(|_| PeerClass::Member);
//!     Ok(spawn(config)?)
//! };
//! let (client, _client_events) = start(1)?;
//! let (server, mut server_events) = start(2)?;
//!
//! // The server echoes every request on one lane.
//! let mut inbox = server.accept(Lane::EVENT)?;
//! tokio::spawn(async move {
//!     while let Some(request) = inbox.recv().await {
//!         if let Some(reply) = request.reply {
//!             reply.send(request.body);
//!         }
//!     }
//! });
//!
//! while let Some(event) = server_events.recv().await {
//!     if let Event::Listening { address } = event {
//!         client.add_address(server.local_peer_id(), address)?;
//!         break;
//!     }
//! }
//! let timeout = Duration::from_secs(30);
//! let response = client.request(server.local_peer_id(), Lane::EVENT, "ping".into(), timeout).await?;
//! assert_eq!(response, "ping");
//! # Ok(())
//! # }
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used, clippy::expect_used, clippy::panic))]

mod admission;
mod behaviour;
mod clock;
mod command;
mod config;
mod control;
mod counters;
mod error;
mod events;
mod gossip;
mod lane;
mod logging;
mod metrics;
mod nat;
mod peers;
mod rate_limit;
mod shares;
mod spawn;
mod spawner;
mod streams;
mod task;
mod transport;
mod tunnel;
mod version;

pub use admission::strikes::{MAX_STRIKES, STRIKE_WINDOW};
pub use command::COMMAND_QUEUE;
pub use config::{Config, Limits, MAX_CHAIN_NAME_BYTES, Timing, TransportKind};
pub use control::Control;
pub use counters::{Counters, LaneCounters, NodeCounters};
pub use error::{
    AcceptError, CommandError, IdentityError, NotifyError, PublishError, RequestError, SpawnError,
};
pub use events::{EVENT_QUEUE, Event, Events, Refusal};
pub use gossip::{
    MAX_GOSSIP_BYTES, MAX_PENDING_VALIDATIONS, MAX_RECEIVED_GOSSIP_BYTES, MAX_TOPIC_BYTES,
    MAX_TOPICS, Token, ValidationResult,
};
pub use lane::{
    INBOX_FRAMES, Inbound, Inbox, Lane, MAX_IN_FLIGHT, MAX_REASON_BYTES, NOT_A_MEMBER,
    OUTBOUND_QUEUE_FRAMES, QUEUE_BYTES, Reply, Undecodable,
};
pub use libp2p::identity::Keypair;
pub use libp2p::{Multiaddr, PeerId};
pub use logging::peer_span;
pub use peers::address::{ip_of, port_of, tcp_address, through_any_relay};
pub use peers::address_prefix::AddressPrefix;
pub use peers::connection_plan::ConnectionPlan;
pub use peers::directory::{Direction, PeerInfo};
pub use peers::identity::{keypair_from_seed, peer_id_of, public_key_of};
pub use peers::redial::MAX_TARGETS;
pub use peers::remote::{PeerClass, PeerClassifier};
pub use peers::topology::Topology;
pub use rate_limit::{Permit, RateLimit, RateLimitError};
pub use spawn::spawn;
pub use spawner::{Spawner, TaskKind};
pub use streams::PeerStream;
pub use task::members::MemberAddresses;
pub use transport::dial_back::{DIAL_BACK_TIMEOUT, dial_back};
pub use transport::link_delay::{LinkDelayError, LinkDelays};
pub use tunnel::{PendingTunnel, Tunnel, TunnelListener};
pub use version::{Incompatible, Release, Version};
