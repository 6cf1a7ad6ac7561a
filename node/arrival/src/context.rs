//! State shared by the orchestrator, coordinator, cluster lead and host roles: clock, topology,
//! current rules and transport.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, Hash, NodeId};
use mesh30k_membership_core::freeze::FreezeView;
use mesh30k_runtime::roster::SharedRoster;

use super::fifo_cache::{EVENTS_MAX, FifoCache};
use super::shared::Shared;
use super::topology::Topology;
use super::transport::Transport;
use super::view::{ArrivalClock, MeshView, Rules};

/// Shared state that the router passes to every role handler.
pub(super) struct Context {
    pub(super) me: NodeId,
    pub(super) chain: ChainContext,
    pub(super) clock: ArrivalClock,
    /// Current cluster leads and sector coordinators.
    pub(super) view: Arc<dyn MeshView>,
    pub(super) topology: Topology,
    pub(super) rules: Arc<Rules>,
    pub(super) freezes: Arc<FreezeView>,
    pub(super) quarantined: Arc<BTreeSet<AgentId>>,
    pub(super) transport: Transport,
    pub(super) shared: Arc<Shared>,
    /// Signature verification cache. Maps each verified event to the hash of its signed bytes.
    pub(super) verified: FifoCache<EventId, Hash>,
    roster: SharedRoster,
}

impl Context {
    pub(super) fn new(
        chain: ChainContext,
        roster: SharedRoster,
        view: Arc<dyn MeshView>,
        transport: Transport,
        shared: Arc<Shared>,
    ) -> Self {
        Self {
            me: transport.me(),
            chain,
            clock: shared.clock.clone(),
            view,
            topology: Topology::default(),
            rules: shared.rules(),
            freezes: shared.freezes(),
            quarantined: shared.quarantined.load_full(),
            transport,
            shared,
            verified: FifoCache::new(EVENTS_MAX),
            roster,
        }
    }

    /// Reloads the ledger's settings for events (`Rules`). Returns `true` if they changed.
    pub(super) fn refresh_rules(&mut self) -> bool {
        let rules = self.shared.rules();
        if rules == self.rules {
            return false;
        }
        if rules.operators != self.rules.operators {
            self.verified.clear();
        }
        self.rules = rules;
        true
    }

    /// Reloads the roster. Returns `true` if it changed.
    pub(super) fn refresh_topology(&mut self) -> bool {
        let roster = self.roster.load();
        let is_changed = !self.topology.is_of(&roster);
        if is_changed {
            self.topology = Topology::new(roster, self.me);
        }
        is_changed
    }

    /// Returns whether this node is an ordinary node of a public network.
    pub(super) fn is_ordinary(&self) -> bool {
        self.roster.hubs().is_ordinary()
    }

    /// Reloads the set of quarantined agents. Returns `true` if it changed.
    pub(super) fn refresh_quarantine(&mut self) -> bool {
        let before = std::mem::replace(&mut self.quarantined, self.shared.quarantined.load_full());
        !Arc::ptr_eq(&before, &self.quarantined)
    }

    /// Reloads the active freezes. Returns `true` if they changed.
    pub(super) fn refresh_freezes(&mut self) -> bool {
        let freezes = self.shared.freezes();
        let changed = freezes.version != self.freezes.version;
        self.freezes = freezes;
        changed
    }
}
