//! What orchestrator, coordinator, lead and host share: time, who is where, the rules in force, and the way to other nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_core::event::EventId;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::types::{AgentId, Hash, NodeId};
use mesh30k_runtime::roster::SharedRoster;

use super::book::{Book, EVENTS_MAX};
use super::shared::Shared;
use super::topology::Topology;
use super::transport::Transport;
use super::view::{ArrivalClock, MeshView, Rules};
use mesh30k_core::freeze::FreezeView;

/// Handed to each role with whatever it is to do.
pub(super) struct Context {
    pub(super) me: NodeId,
    pub(super) chain: ChainContext,
    pub(super) clock: ArrivalClock,
    /// Who leads and coordinates what.
    pub(super) view: Arc<dyn MeshView>,
    pub(super) topology: Topology,
    pub(super) rules: Arc<Rules>,
    pub(super) freezes: Arc<FreezeView>,
    pub(super) quarantined: Arc<BTreeSet<AgentId>>,
    pub(super) transport: Transport,
    pub(super) shared: Arc<Shared>,
    /// Events whose signature was checked, by what exactly was checked.
    pub(super) verified: Book<EventId, Hash>,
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
            verified: Book::new(EVENTS_MAX),
            roster,
        }
    }

    /// Reads the rules again; true when they changed.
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

    /// Reads the roster again; true when it changed.
    pub(super) fn refresh_topology(&mut self) -> bool {
        let roster = self.roster.load();
        let moved = !self.topology.is_of(&roster);
        if moved {
            self.topology = Topology::new(roster, self.me);
        }
        moved
    }

    /// Reads again who is in quarantine; true when that changed.
    pub(super) fn refresh_quarantine(&mut self) -> bool {
        let before = std::mem::replace(&mut self.quarantined, self.shared.quarantined.load_full());
        !Arc::ptr_eq(&before, &self.quarantined)
    }

    /// Reads the freezes again; true when they changed.
    pub(super) fn refresh_freezes(&mut self) -> bool {
        let freezes = self.shared.freezes();
        let changed = freezes.version != self.freezes.version;
        self.freezes = freezes;
        changed
    }
}
