//! Sector replication: the Raft groups that this node votes in, its replicas of sector state, and
//! coordinator discovery.
//!
//! Each sector tracks its agents' live state in its own Raft group, so that heartbeats stay off the
//! ledger. The ledger names the group's voters. The Raft leader is the sector's coordinator: it
//! commits heartbeats and cluster leases, and gossips the changes.
//!
//! - [`SectorService`] joins and leaves groups and gossip topics as the ledger's topology changes.
//! - [`Replica`] holds one sector's registry and leases.
//! - [`SectorHandle`] gives other services the parts below. Each part depends only on parts above
//!   it.
//!
//! | Part | What it does |
//! |---|---|
//! | [`Leases`] | Tells which node leads a cluster |
//! | [`LocalRegistry`] | Applies updates to the replicas, and publishes their views |
//! | [`VoterGroups`] | Keeps this node's state in the groups in which it votes |
//! | [`Coordinators`] | Verifies, caches and looks up each sector's coordinator |
//! | [`Fetcher`] | Fetches and serves missing updates |
//! | `Feeds` | Follows and serves sector feeds |
//! | `HostSearch` | Searches a large mesh for hosts |
//! | [`SliCollector`] | Records and collects SLIs |
//!
//! A node follows its own sectors by gossip, detects gaps, and fetches missing updates from the
//! voters. For other sectors it tracks only the coordinator and summary, and fetches details on
//! demand. In a large mesh, an agent search fetches only a few hosts of a few sectors.
//!
//! In a private mesh, the coordinator sends its updates directly to each member, and leaves out
//! routine heartbeats.
//!
//! An ordinary node of a public network gets no sector gossip. It long-polls a hub for the *feed*
//! of its own sector: the coordinator, leases, quarantine, offline hosts and its own committed
//! heartbeat. It fetches any registry on demand. A second voter must confirm each change of a
//! cluster lead, a deputy or the quarantine.
//!
//! On a public network, a sector keeps one Raft group and changes its voters by joint consensus. In
//! a private mesh the old voters may be gone, so each change starts a new *generation*: a new group
//! with an empty state. Hosts then resend their full heartbeats and the coordinator grants new
//! leases. The conflict service hands over the conflict log.
//!
//! Heartbeat batches received from a peer are verified against the host keys on the ledger. A
//! published view never moves back to an older version, and claims from an older term are ignored.
//! A claim to be the coordinator needs the signed votes of a majority. The voters suspend a
//! coordinator that commits no leases.
//!
//! A voter restarts its Raft member if the member stops with an error, or still leads after a later
//! election.

mod app;
mod changes;
mod coordinators;
mod feed;
mod fetch;
mod gossip;
mod handle;
mod hedged;
mod leaders;
mod leases;
pub(crate) mod member_updates;
mod members;
mod paging;
mod published;
mod registry;
mod replica;
mod replicas;
mod role_spread;
mod search;
mod search_cache;
mod service;
mod single_flight;
mod slis;
mod stall;
mod store;
mod summary_repeats;
mod voter;
mod voter_groups;

pub use app::SharedVoterState;
pub use coordinators::Coordinators;
pub use fetch::Fetcher;
pub use handle::SectorHandle;
pub use leases::Leases;
pub(crate) use members::pace;
pub use members::{
    ClusterHosts, assigned_cluster, assigned_hosts, away, group_of, registrations, voters,
};
pub use published::PublishedRegistry;
pub use registry::LocalRegistry;
pub use replica::{AppliedDelta, ApplyDeltaError, Replica, Trust, Update};
pub use service::{LeftBehind, SectorParts, SectorService};
pub use slis::SliCollector;
pub use store::SliStore;
pub use voter_groups::VoterGroups;

/// Returns the span for decisions about a sector.
pub(crate) fn sector_span(sector: mesh30k_ledger::types::SectorId) -> tracing::Span {
    tracing::debug_span!("sector", id = %sector)
}
