//! The hub service: decides which peers a node of a public network stays connected to.
//!
//! | Role | Kept connections |
//! |---|---|
//! | Not registered yet | the validators and the bootstrap nodes |
//! | Validator or hub | the same, and [`Roster::backbone_of`] for a hub |
//! | Ordinary | its hubs, and the bootstrap nodes only while no hub is connected; one more source while it is behind |
//!
//! The service passes the result to the network as a [`ConnectionPlan`], and publishes an ordinary
//! node's connected hubs through [`mesh30k_runtime::hubs::Hubs`].

mod roster_topology;
mod scout;
mod selector;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{ConnectionPlan, Control, PeerId};
use mesh30k_runtime::hubs::{HUBS_KEPT, Hub};
use mesh30k_runtime::roster::{Roster, SharedRoster};
use mesh30k_runtime::supervise::spawn_critical;
use mesh30k_runtime::{clock, shared_tick};

pub use self::roster_topology::RosterTopology;
use self::scout::{Scout, ScoutInput, Source, Visit};
use self::selector::HubSelector;
use crate::LedgerHandle;

/// Maximum time between two updates of the plan. A new block or a connection change triggers an
/// update at once.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of hubs that an ordinary node tries before it turns to the validators.
const CANDIDATES_MAX: usize = 4 * HUBS_KEPT;

/// The connection plan and hub candidates derived from one roster and validator set.
#[derive(Default)]
struct Assignment {
    roster: Arc<Roster>,
    validators: Arc<BTreeSet<NodeId>>,
    /// The plan without the selected hubs.
    plan: ConnectionPlan,
    /// An ordinary node's possible hubs, best first.
    candidates: Vec<Hub>,
}

impl Assignment {
    fn new(roster: Arc<Roster>, validators: Arc<BTreeSet<NodeId>>, own: PeerId) -> Self {
        let mut plan = ConnectionPlan::default();
        let mut candidates = Vec::new();
        let peer_of = |node| roster.peer_of(node);

        match roster.node_of(&own) {
            Some(me) if !validators.contains(&me) && !roster.is_hub(me) => {
                plan.is_ordinary = true;
                let mut nodes: Vec<NodeId> = roster
                    .hubs_of(me, &validators)
                    .take(CANDIDATES_MAX)
                    .collect();
                let others: Vec<NodeId> = validators
                    .iter()
                    .copied()
                    .filter(|node| !nodes.contains(node))
                    .collect();
                nodes.extend(others);
                candidates.extend(nodes.into_iter().filter_map(|node| {
                    Some(Hub {
                        node,
                        peer: peer_of(node)?,
                    })
                }));
            }
            me => {
                plan.kept
                    .extend(validators.iter().copied().filter_map(peer_of));
                if let Some(me) = me {
                    plan.is_relay = roster.is_hub(me);
                    if plan.is_relay {
                        plan.kept
                            .extend(roster.backbone_of(me).into_iter().filter_map(peer_of));
                    }
                    plan.relays
                        .extend(roster_topology::relays_of(&roster, &validators, me));
                }
                plan.kept.remove(&own);
            }
        }

        Self {
            roster,
            validators,
            plan,
            candidates,
        }
    }
}

/// Keeps the network's connection plan up to date.
pub(crate) struct HubService {
    roster: SharedRoster,
    control: Control,
    assignment: Assignment,
    selector: HubSelector,
    scout: Scout,
    ledger: LedgerHandle,
    plan: ConnectionPlan,
}

impl HubService {
    /// Sets the first plan from the stored roster, and keeps it up to date until the network shuts
    /// down.
    pub(crate) fn start(roster: SharedRoster, control: Control, ledger: LedgerHandle) {
        let (assignment, selector, plan) = Default::default();
        let scout = Scout::new(control.local_peer_id());
        let mut service = Self {
            roster,
            control,
            assignment,
            selector,
            scout,
            ledger,
            plan,
        };
        service.update_plan();
        spawn_critical("hubs", service.run());
    }

    async fn run(mut self) {
        let mut finals = self.ledger.reader().finals();
        let mut peers = self.control.peer_changes();
        while !self.control.is_closed() {
            self.update_plan();
            tokio::select! {
                Ok(()) = finals.changed() => {}
                Ok(()) = peers.changed() => {}
                () = shared_tick::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    fn update_plan(&mut self) {
        let roster = self.roster.load();
        let validators = self.roster.validators();
        let has_roster_changed = !Arc::ptr_eq(&roster, &self.assignment.roster)
            || validators != self.assignment.validators;
        if has_roster_changed {
            self.assignment = Assignment::new(roster, validators, self.control.local_peer_id());
        }

        let is_up = |peer: &PeerId| self.control.is_connected(peer);
        let mut selection =
            self.selector
                .select(clock::monotonic(), &self.assignment.candidates, is_up);
        let visit = self.visit(&selection.kept);

        let Assignment { roster, plan, .. } = &self.assignment;
        let mut plan = plan.clone();
        let was_ordinary = self.plan.is_ordinary;
        let is_ordinary = plan.is_ordinary;
        plan.kept.extend(selection.kept.iter().map(|hub| hub.peer));
        plan.relays.extend(
            selection
                .kept
                .iter()
                .filter(|hub| roster.is_hub(hub.node))
                .map(|hub| hub.peer),
        );
        plan.leaves_bootstrap = is_ordinary && !selection.is_lost;

        // A visited node that has newer blocks becomes the first hub to poll.
        let mut is_searching = visit.is_some();
        match visit {
            Some(Visit {
                source: Source::Node(hub),
                has_blocks,
            }) => {
                plan.kept.insert(hub.peer);
                if has_blocks && self.control.is_connected(&hub.peer) {
                    selection.connected.retain(|other| *other != hub);
                    selection.connected.insert(0, hub);
                    is_searching = false;
                }
            }
            Some(Visit {
                source: Source::Bootstrap,
                ..
            }) => plan.leaves_bootstrap = false,
            None => {}
        }

        if has_roster_changed || plan != self.plan {
            self.plan = plan.clone();
            self.control.set_plan(plan);
        }
        if is_ordinary != was_ordinary {
            tracing::info!(is_ordinary, "this node's role has changed");
        }
        if is_ordinary || was_ordinary {
            self.roster.hubs().set(is_ordinary, selection.connected);
            self.roster.hubs().set_searching(is_searching);
        }
    }

    /// Returns the source that an ordinary node tries in addition to the hubs that it keeps.
    fn visit(&mut self, kept: &[Hub]) -> Option<Visit> {
        let Assignment {
            roster,
            validators,
            plan,
            candidates,
        } = &self.assignment;
        let ledger = &self.ledger;
        if !plan.is_ordinary
            || ledger.halt_state().reason().is_some()
            || !matches!(ledger.reader().outdated(), Ok(None))
            || ledger.disk().is_read_only()
        {
            return None;
        }

        let unused = candidates.iter().copied().filter(|hub| !kept.contains(hub));
        let (validators, stand_ins): (Vec<Hub>, Vec<Hub>) =
            unused.partition(|hub| validators.contains(&hub.node));
        let still_ms = ledger.reader().still_ms();
        let age_ms = ledger.reader().block_age_ms();
        let nodes = roster.nodes.len() as u64;
        let input = ScoutInput {
            age_ms,
            still_ms,
            nodes,
            stand_ins: &stand_ins,
            validators: &validators,
        };
        self.scout.step(clock::monotonic(), &input)
    }
}
