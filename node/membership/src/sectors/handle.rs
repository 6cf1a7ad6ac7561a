//! The handle that connects the parts of this node's view of the sectors.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use mesh30k_membership_core::conflict::ConflictCounts;

use super::changes::Changes;
use super::coordinators::Coordinators;
use super::feed::Feeds;
use super::fetch::Fetcher;
use super::leases::Leases;
use super::registry::LocalRegistry;
use super::search::HostSearch;
use super::slis::SliCollector;
use super::store::SliStore;
use super::voter_groups::VoterGroups;
use crate::control::MeshTransport;
use crate::health::HealthHandle;

/// A handle to this node's view of the sectors. Clones share the same state.
///
/// Each part owns the state for one concern. Code that needs only one part takes that part instead
/// of the handle.
#[derive(Clone)]
pub struct SectorHandle(Arc<Parts>);

struct Parts {
    transport: MeshTransport,
    health: HealthHandle,
    changes: Arc<Changes>,
    leases: Arc<Leases>,
    registry: Arc<LocalRegistry>,
    coordinators: Arc<Coordinators>,
    voter_groups: Arc<VoterGroups>,
    fetcher: Arc<Fetcher>,
    feeds: Arc<Feeds>,
    search: HostSearch,
    slis: SliCollector,
    is_retired: AtomicBool,
}

impl SectorHandle {
    pub(super) fn new(transport: MeshTransport, sli_store: SliStore) -> Self {
        let health = HealthHandle::default();
        let changes = Arc::new(Changes::default());
        let leases = Arc::new(Leases::default());
        let registry = Arc::new(LocalRegistry::new(
            transport.clone(),
            changes.clone(),
            leases.clone(),
        ));

        let voter_groups = Arc::new(VoterGroups::new(transport.clone(), changes.clone()));
        let coordinators = Arc::new(Coordinators::new(
            transport.clone(),
            changes.clone(),
            registry.clone(),
            voter_groups.clone(),
        ));

        let fetcher = Arc::new(Fetcher::new(
            transport.clone(),
            registry.clone(),
            coordinators.clone(),
            voter_groups.clone(),
        ));
        let feeds = Arc::new(Feeds::new(
            transport.clone(),
            changes.clone(),
            registry.clone(),
            coordinators.clone(),
        ));

        let search = HostSearch::new(
            transport.clone(),
            registry.clone(),
            coordinators.clone(),
            voter_groups.clone(),
        );
        let slis = SliCollector::new(
            transport.clone(),
            health.clone(),
            registry.clone(),
            voter_groups.clone(),
            Arc::new(sli_store),
        );

        Self(Arc::new(Parts {
            transport,
            health,
            changes,
            leases,
            registry,
            coordinators,
            voter_groups,
            fetcher,
            feeds,
            search,
            slis,
            is_retired: AtomicBool::new(false),
        }))
    }

    /// Returns this node's copy of the registry.
    pub fn registry(&self) -> &LocalRegistry {
        &self.0.registry
    }

    /// Returns the known cluster leases.
    pub fn leases(&self) -> &Leases {
        &self.0.leases
    }

    /// Returns the known coordinators.
    pub fn coordinators(&self) -> &Arc<Coordinators> {
        &self.0.coordinators
    }

    /// Returns the Raft groups in which this node votes.
    pub fn voter_groups(&self) -> &VoterGroups {
        &self.0.voter_groups
    }

    /// Returns the client that refreshes the registry from peers.
    pub fn fetcher(&self) -> &Arc<Fetcher> {
        &self.0.fetcher
    }

    /// Returns the collector of SLIs.
    pub fn slis(&self) -> &SliCollector {
        &self.0.slis
    }

    pub(crate) fn search(&self) -> &HostSearch {
        &self.0.search
    }

    pub(crate) fn feeds(&self) -> &Arc<Feeds> {
        &self.0.feeds
    }

    pub(crate) fn changes(&self) -> &Changes {
        &self.0.changes
    }

    pub(crate) fn transport(&self) -> &MeshTransport {
        &self.0.transport
    }

    pub(crate) fn health(&self) -> &HealthHandle {
        &self.0.health
    }

    /// Returns whether this node is retired: it has stopped hosting agents and leading clusters
    /// because its software is outdated.
    ///
    /// A retired node keeps voting, because a Raft group would lose its quorum if two of its three
    /// voters left.
    pub(crate) fn is_retired(&self) -> bool {
        self.0.is_retired.load(Ordering::Relaxed)
    }

    pub(super) fn retire(&self) {
        self.0.is_retired.store(true, Ordering::Relaxed);
    }

    /// Returns the total conflict counts from the latest summary of each sector.
    pub fn conflict_counts(&self) -> ConflictCounts {
        if self.transport().is_ordinary() {
            return self.health().state().followed.conflicts;
        }
        self.coordinators().conflict_counts()
    }
}
