//! The combined libp2p network behaviour and the construction of the swarm.

#![expect(
    unreachable_code,
    reason = "the `NetworkBehaviour` derive forwards events of the type `!`"
)]

use std::net::Ipv4Addr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use libp2p::identity::Keypair;
use libp2p::swarm::NetworkBehaviour;
use libp2p::swarm::behaviour::toggle::Toggle;
use libp2p::{
    PeerId, StreamProtocol, Swarm, allow_block_list, connection_limits, identify, kad, mdns,
    memory_connection_limits, ping, relay,
};
use prometheus_client::registry::Registry;

use crate::admission::inbound_limits;
use crate::admission::members_only::MembersOnly;
use crate::config::Config;
use crate::error::SpawnError;
use crate::gossip::message_ids::MessageIds;
use crate::gossip::{self, Gossipsub};
use crate::nat::relays;
use crate::peers::address::{ip_of, tcp_address};
use crate::peers::directory::Directory;
use crate::spawner::TaskKind;
use crate::transport::bulk::Bulk;
use crate::{streams, transport};

/// Maximum connections per peer: the active one, plus a duplicate and a relayed connection that are
/// still being closed.
const MAX_CONNECTIONS_PER_PEER: u32 = 3;
/// Maximum connections in total, including those that are exempt from the configured limits.
const CONNECTIONS_HARD_MAX: u32 = 4_096;
/// New connections are refused while the process uses more than this fraction of the machine's
/// memory.
///
/// The limit is a fraction because memory use grows with the ledger. A fixed byte limit chosen for
/// a small ledger would make a node with a million accounts refuse all connections.
const MEMORY_SHARE_MAX: f64 = 0.5;
/// Maximum number of inbound streams that may negotiate concurrently on one connection.
const MAX_NEGOTIATING_STREAMS: usize = 64;
/// A Kademlia lookup ends once it has found this many closest peers.
const LOOKUP_CLOSEST_PEERS: NonZeroUsize = NonZeroUsize::MIN.saturating_add(3);
/// Size of the per-connection handler event buffer.
const CONNECTION_EVENTS: usize = 32;
/// Interval at which identify is repeated on a connection. A member of a private mesh is connected
/// to all others and announces no addresses, and a change of its protocols is pushed anyway.
const PUBLIC_IDENTIFY_INTERVAL: Duration = Duration::from_mins(5);
const PRIVATE_IDENTIFY_INTERVAL: Duration = Duration::from_hours(1);
/// Stands for "no timeout" in a private mesh, where [`crate::admission::deadlines`] and
/// [`crate::transport::keepalive`] end connections.
const NEVER: Duration = Duration::from_secs(365 * 86_400);

/// All libp2p protocols of a node. Behaviours that can deny a connection are listed first, so later
/// ones never see a denied connection.
#[derive(NetworkBehaviour)]
pub(crate) struct Behaviour {
    pub(crate) refused: allow_block_list::Behaviour<allow_block_list::BlockedPeers>,
    pub(crate) inbound_slots: inbound_limits::Behaviour,
    pub(crate) limits: connection_limits::Behaviour,
    memory: memory_connection_limits::Behaviour,
    pub(crate) services: MembersOnly<Services>,
    pub(crate) lan_ipv4: Toggle<mdns::tokio::Behaviour>,
    pub(crate) lan_ipv6: Toggle<mdns::tokio::Behaviour>,
    pub(crate) streams: streams::Behaviour,
}

/// The protocols that a private mesh does not offer to guests.
#[derive(NetworkBehaviour)]
pub(crate) struct Services {
    identify: identify::Behaviour,
    ping: ping::Behaviour,
    pub(crate) relay: relay::Behaviour,
    relayed: relay::client::Behaviour,
    pub(crate) kad: kad::Behaviour<kad::store::MemoryStore>,
    pub(crate) gossip: Gossipsub,
}

impl Behaviour {
    fn new(
        config: &Config,
        ids: MessageIds,
        relayed: relay::client::Behaviour,
        streams: streams::Behaviour,
        registry: &mut Registry,
    ) -> Result<Self, SpawnError> {
        let local = config.keypair.public().to_peer_id();
        let interval = config.timing.ping_interval;
        let ping_timeout = if config.is_membership_closed {
            NEVER
        } else {
            interval
        };
        let services = Services {
            identify: identify(config, &config.keypair),
            ping: ping::Behaviour::new(
                ping::Config::new()
                    .with_interval(interval)
                    .with_timeout(ping_timeout),
            ),
            relay: relays::server(config),
            relayed,
            kad: kademlia(local, &config.chain),
            gossip: gossip::build(config, ids, registry)?,
        };

        Ok(Self {
            refused: allow_block_list::Behaviour::default(),
            inbound_slots: inbound_limits::Behaviour::new(config),
            limits: connection_limits::Behaviour::new(connection_limits(config)),
            memory: memory_connection_limits::Behaviour::with_max_percentage(MEMORY_SHARE_MAX),
            services: MembersOnly::new(
                services,
                config
                    .is_membership_closed
                    .then(|| config.classifier.clone()),
            ),
            lan_ipv4: lan_discovery(config, false).into(),
            lan_ipv6: lan_discovery(config, true).into(),
            streams,
        })
    }
}

/// Starts mDNS for one address family. IPv6 is used only by a node that listens on it.
fn lan_discovery(config: &Config, enable_ipv6: bool) -> Option<mdns::tokio::Behaviour> {
    let has_family = !enable_ipv6
        || config
            .listen
            .iter()
            .filter_map(ip_of)
            .any(|ip| ip.is_ipv6());
    if !(config.is_membership_closed && config.discovers_lan && has_family) {
        return None;
    }

    // A node queries whenever it gets a new address, so the default of five minutes is enough.
    let settings = mdns::Config {
        enable_ipv6,
        ..mdns::Config::default()
    };
    let started = mdns::tokio::Behaviour::new(settings, config.keypair.public().to_peer_id());
    started
        .inspect_err(|error| tracing::warn!(%error, "LAN discovery is unavailable"))
        .ok()
}

fn connection_limits(config: &Config) -> connection_limits::ConnectionLimits {
    let limits = &config.limits;
    connection_limits::ConnectionLimits::default()
        .with_max_pending_outgoing(Some(limits.pending_outbound_max))
        .with_max_established(Some(CONNECTIONS_HARD_MAX))
        .with_max_established_per_peer(Some(MAX_CONNECTIONS_PER_PEER))
}

fn identify(config: &Config, keypair: &Keypair) -> identify::Behaviour {
    let interval = if config.is_membership_closed {
        PRIVATE_IDENTIFY_INTERVAL
    } else {
        PUBLIC_IDENTIFY_INTERVAL
    };
    identify::Behaviour::new(
        identify::Config::new(config.protocol_version(), keypair.public())
            .with_interval(interval)
            .with_agent_version(config.version.announcement())
            // A member listens at every other member's relay. The list would exceed identify's
            // message size.
            .with_hide_listen_addrs(config.is_membership_closed)
            .with_push_listen_addr_updates(!config.is_membership_closed)
            // Addresses are stored in the node's own bounded address book.
            .with_cache_size(0),
    )
}

/// Builds the Kademlia behaviour for peer discovery only. It stores no records.
fn kademlia(local: PeerId, chain: &str) -> kad::Behaviour<kad::store::MemoryStore> {
    let store_config = kad::store::MemoryStoreConfig {
        max_records: 0,
        max_value_bytes: 0,
        max_providers_per_key: 0,
        max_provided_keys: 0,
    };

    let mut config = kad::Config::new(kad_protocol(chain));
    config
        .set_record_filtering(kad::StoreInserts::FilterBoth)
        .set_replication_interval(None)
        .set_publication_interval(None)
        .set_provider_publication_interval(None)
        // Insert peers into the routing table only after identify confirms that they are on this
        // chain.
        .set_kbucket_inserts(kad::BucketInserts::Manual)
        // Lookups stop after a few close peers, and only the discovery loop starts them. With
        // libp2p's defaults (20 peers, and a lookup for each new peer), a 100-node network becomes
        // fully connected.
        .set_replication_factor(LOOKUP_CLOSEST_PEERS)
        .set_periodic_bootstrap_interval(None)
        .set_query_timeout(Duration::from_secs(10));

    let store = kad::store::MemoryStore::with_config(local, store_config);
    let mut behaviour = kad::Behaviour::with_config(local, store, config);
    behaviour.set_mode(Some(kad::Mode::Server));
    behaviour
}

/// Returns the Kademlia protocol name for a chain.
#[allow(
    clippy::expect_used,
    reason = "a protocol name only needs a leading slash, which the literal has"
)]
pub(crate) fn kad_protocol(chain: &str) -> StreamProtocol {
    StreamProtocol::try_from_owned(format!("/mesh30k/{chain}/kad/1")).expect("starts with a slash")
}

/// Builds the swarm, without dialling or listening yet.
pub(crate) fn swarm(
    config: &Config,
    ids: MessageIds,
    streams: streams::Behaviour,
    registry: &mut Registry,
    bulk: &Arc<Bulk>,
    directory: &Arc<Directory>,
) -> Result<Swarm<Behaviour>, SpawnError> {
    let (circuits, relayed) = relay::client::new(config.keypair.public().to_peer_id());
    let transport = transport::build(config, circuits, Arc::clone(bulk), directory)?;
    let behaviour = Behaviour::new(config, ids, relayed, streams, registry)?;

    let spawner = bulk.sockets.spawner.clone();
    let run = move |task| spawner.spawn("connection", TaskKind::Stream, task);
    let swarm_config = libp2p::swarm::Config::with_executor(run)
        .with_idle_connection_timeout(if config.is_membership_closed {
            NEVER
        } else {
            config.timing.idle_connection
        })
        .with_max_negotiating_inbound_streams(MAX_NEGOTIATING_STREAMS)
        .with_per_connection_event_buffer_size(CONNECTION_EVENTS);

    let mut swarm = Swarm::new(
        transport,
        behaviour,
        config.keypair.public().to_peer_id(),
        swarm_config,
    );

    // Relay clients reject a reservation that contains no relay address. No node dials that
    // address.
    swarm.add_external_address(tcp_address(Ipv4Addr::UNSPECIFIED.into(), 0));
    Ok(swarm)
}
