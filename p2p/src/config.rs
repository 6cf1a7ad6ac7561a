//! Node configuration.

use std::sync::Arc;
use std::time::Duration;

use libp2p::Multiaddr;
use libp2p::identity::Keypair;

use crate::error::SpawnError;
use crate::peers::remote::PeerClassifier;
use crate::peers::topology::{NoTopology, Topology};
use crate::spawner::Spawner;
use crate::transport::link_delay::LinkDelays;
use crate::version::Version;

/// Maximum length of a chain name, in bytes.
pub const MAX_CHAIN_NAME_BYTES: usize = 64;
/// Maximum streams per connection, in both directions, including those of libp2p's own protocols.
pub(crate) const STREAMS_MAX: usize = 256;
/// Maximum streams per connection in a private mesh. It is higher, because only those connections
/// carry tunnels.
const STREAMS_WITH_TUNNELS_MAX: usize = 1_024;

/// The underlying transport.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TransportKind {
    /// TCP with Noise encryption and Yamux multiplexing.
    #[default]
    Net,
    /// An in-process transport for tests, with the same encryption and multiplexing.
    Memory,
}

/// Connection limits, which also bound the memory that connections use. Peers for which
/// [`Topology::is_assigned`] holds count only towards `pending_inbound_max` and a fixed limit of
/// 4,096 connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum established connections in both directions, excluding peers added with
    /// [`crate::Control::reserve`].
    pub connections_max: u32,
    /// Maximum number of established inbound connections, excluding validators. A quarter of the
    /// limit is reserved for registered nodes. Unregistered peers from one address prefix may use
    /// at most an eighth of the limit. A prefix is an IPv4 /24 or IPv6 /48, and loopback is exempt.
    pub inbound_max: u32,
    /// Maximum number of concurrent inbound handshakes. One address prefix may use at most an
    /// eighth of the limit. Registered nodes and validators each have an additional pool of the
    /// same size, for connections from their known IP addresses.
    pub pending_inbound_max: u32,
    /// Maximum concurrent outbound dials.
    pub pending_outbound_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 128,
            inbound_max: 96,
            pending_inbound_max: 32,
            pending_outbound_max: 32,
        }
    }
}

/// Timeouts and intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Time after which an idle connection is closed.
    pub idle_connection: Duration,
    /// Interval at which a node closes the unused connections that it dialled and that have an
    /// ordinary node at either end. Such a connection closes after one to two intervals without
    /// lane traffic.
    pub idle_edge: Duration,
    /// Time after which a bulk lane closes its unused stream. A bulk connection without streams
    /// closes after one to two more such intervals.
    pub idle_bulk: Duration,
    /// Interval between pings, which measure the round trip. On a public network, also their
    /// timeout.
    pub ping_interval: Duration,
    /// Timeout for a dial or a handshake.
    pub handshake: Duration,
    /// Timeout for a new peer to report its chain through the identify protocol.
    pub identify: Duration,
    /// Read and write stall timeout. A peer is disconnected if it needs this long to read 64 KiB,
    /// or to send a frame of up to 64 KiB.
    pub stall_timeout: Duration,
    /// Initial backoff delay for redialling bootstrap and reserved peers.
    pub redial_first: Duration,
    /// Maximum backoff delay for redialling bootstrap and reserved peers.
    pub redial_max: Duration,
    /// Ban duration for peers that repeatedly violate the protocol or belong to another chain.
    pub refusal: Duration,
    /// Time within which the application must validate a gossip message. Gossipsub drops a message
    /// from its cache after 5 heartbeats.
    pub validation: Duration,
    /// Gossipsub heartbeat interval.
    pub gossip_heartbeat: Duration,
    /// Interval between discovery rounds. Discovery runs only while the node has too few peers.
    pub discovery: Duration,
    /// In a private mesh, the time after which a guest's inbound connection is closed.
    pub guest_lifetime: Duration,
    /// In a private mesh, the time without a write after which a direct connection sends a
    /// keepalive. A node with many peers waits a fifth longer.
    pub keepalive: Duration,
    /// In a private mesh, the time without received data after which a direct connection is closed.
    /// A distant member gets longer.
    pub member_silence: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            idle_connection: Duration::from_secs(300),
            idle_edge: Duration::from_secs(10),
            idle_bulk: Duration::from_secs(60),
            ping_interval: Duration::from_secs(60),
            handshake: Duration::from_secs(10),
            identify: Duration::from_secs(15),
            stall_timeout: Duration::from_secs(20),
            redial_first: Duration::from_millis(200),
            redial_max: Duration::from_secs(5),
            refusal: Duration::from_secs(60),
            validation: Duration::from_secs(3),
            gossip_heartbeat: Duration::from_secs(3),
            discovery: Duration::from_secs(10),
            guest_lifetime: Duration::from_secs(30),
            keepalive: Duration::from_secs(5),
            member_silence: Duration::from_secs(10),
        }
    }
}

impl Timing {
    /// Returns the timing for a private mesh, whose few members notice a failure and reconnect
    /// within seconds.
    pub fn private() -> Self {
        Self {
            redial_max: Duration::from_secs(1),
            ..Self::default()
        }
    }
}

/// The configuration of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The chain name, used in protocol names and in the identify handshake. It must be unique to
    /// the network, for example by including part of the genesis hash.
    pub chain: String,
    /// The transport key pair.
    pub keypair: Keypair,
    /// Seed for all jitter. This crate's own code uses no other source of randomness.
    pub seed: u64,
    /// The underlying transport.
    pub transport: TransportKind,
    /// Emulated delays of TCP connections, for local testnets.
    pub link_delays: LinkDelays,
    pub listen: Vec<Multiaddr>,
    /// Bootstrap addresses, with or without `/p2p/<peer>`. They are redialled until the connection
    /// plan sets `leaves_bootstrap`.
    pub bootstrap: Vec<Multiaddr>,
    /// Discovery runs while fewer than this many peers are connected. 0 disables discovery.
    pub wanted_peers: usize,
    /// Whether this node relays connections between registered nodes that cannot dial each other.
    pub is_relay: bool,
    /// Whether a node needs an invitation, as in a private mesh. Unregistered peers are then
    /// guests, all members stay connected, and each is a relay.
    pub is_membership_closed: bool,
    /// Whether members of a private mesh find each other with multicast DNS.
    pub discovers_lan: bool,
    /// Whether to handle no connection or command before the first call of
    /// [`crate::Control::set_members`] or [`crate::Control::set_plan`]. This keeps a starting node
    /// from mistaking members for guests, and an ordinary node from dialling the bootstrap
    /// addresses.
    pub starts_paused: bool,
    pub limits: Limits,
    pub timing: Timing,
    /// The application's callback that classifies peers.
    pub classifier: PeerClassifier,
    /// The application's view of a public network.
    pub topology: Arc<dyn Topology>,
    /// A custom task spawner. By default, tasks run on the current tokio runtime.
    pub spawner: Option<Spawner>,
    /// The version that this node announces. Only tests change it.
    pub version: Version,
}

impl Config {
    /// Creates a default configuration for `chain`, with no listen or bootstrap addresses.
    pub fn new(chain: impl Into<String>, keypair: Keypair, seed: u64) -> Self {
        Self {
            chain: chain.into(),
            keypair,
            seed,
            transport: TransportKind::default(),
            link_delays: LinkDelays::default(),
            listen: Vec::new(),
            bootstrap: Vec::new(),
            wanted_peers: 8,
            is_relay: false,
            is_membership_closed: false,
            discovers_lan: false,
            starts_paused: false,
            limits: Limits::default(),
            timing: Timing::default(),
            classifier: PeerClassifier::default(),
            topology: Arc::new(NoTopology),
            spawner: None,
            version: Version::OWN,
        }
    }

    pub(crate) fn check(&self) -> Result<(), SpawnError> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        let length = self.chain.len();
        if length == 0 || length > MAX_CHAIN_NAME_BYTES || !self.chain.chars().all(allowed) {
            return Err(SpawnError::ChainName {
                name: self.chain.clone(),
                max: MAX_CHAIN_NAME_BYTES,
            });
        }
        Ok(())
    }

    pub(crate) const fn streams_max(&self) -> usize {
        if self.is_membership_closed {
            STREAMS_WITH_TUNNELS_MAX
        } else {
            STREAMS_MAX
        }
    }

    /// Returns the identify protocol version, which peers must match.
    pub(crate) fn protocol_version(&self) -> String {
        format!("/mesh30k/{}/1", self.chain)
    }
}
