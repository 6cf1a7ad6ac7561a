//! What the handlers answer from.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use mesh30k_api::carbon::OwnIntensity;
use mesh30k_ledger::types::{AccountId, NodeId, TimeMs};
use mesh30k_ledger_service::LedgerHandle;
use mesh30k_p2p::Control;
use mesh30k_runtime::clock;
use mesh30k_runtime::telemetry::Metrics;

use super::live::LiveDesk;
use super::problem::ApiError;
use super::purchases::Buyer;

use mesh30k_grid::GridHandle;

use crate::attached::{Attached, Seating, Tokens};
use crate::conflicts::ConflictHandle;
use crate::duties::DutyHandle;
use crate::heal::Healer;
use crate::mesh::MeshHandle;
use crate::reachability::{Finding, Findings};
use crate::tasks::TaskHandle;
use mesh30k_arrival::{ArrivalHandle, Harness};

/// The parts of a node that exist once it is registered on the ledger.
#[derive(Clone)]
pub struct Member {
    /// Sectors, leads, registry, freezes.
    pub mesh: MeshHandle,
    pub arrival: ArrivalHandle,
    pub tasks: TaskHandle,
    pub conflicts: ConflictHandle,
    pub attached: Attached,
    pub healer: Healer,
    pub seating: Seating,
    pub tokens: Tokens,
    /// What it does for the ledger by itself.
    pub duties: DutyHandle,
}

/// What the API is made of.
#[derive(Clone)]
pub struct ApiParts {
    pub ledger: LedgerHandle,
    /// The network.
    pub control: Control,
    /// How others see this node.
    pub findings: Findings,
    /// Spends from its own account.
    pub buyer: Buyer,
    /// Counters.
    pub metrics: Metrics,
    /// The truth, on test networks.
    pub harness: Harness,
    /// Set when the node is registered and its parts run.
    pub member: Arc<OnceLock<Member>>,
    /// How the delays of the hosted agents come about, in words; empty when nothing is replayed.
    pub replay: String,
    /// When the operators give the network up, by its file.
    pub network_ends: Option<TimeMs>,
    /// What this node reads of its own grid, if it was told to.
    pub grid: Option<GridHandle>,
    /// Why the last try to register came to nothing.
    pub registration_failure: Arc<ArcSwapOption<String>>,
    /// Where those are served who watch.
    pub live: LiveDesk,
}

/// What the handlers answer from. Clones are the same.
#[derive(Clone)]
pub struct ApiState(Arc<ApiParts>);

impl ApiState {
    /// Answers from these parts.
    #[must_use]
    pub fn new(parts: ApiParts) -> Self {
        Self(Arc::new(parts))
    }

    pub(super) fn ledger(&self) -> &LedgerHandle {
        &self.0.ledger
    }

    pub(super) fn control(&self) -> &Control {
        &self.0.control
    }

    pub(super) fn finding(&self) -> Option<Finding> {
        self.0.findings.borrow().clone()
    }

    pub(super) fn buyer(&self) -> &Buyer {
        &self.0.buyer
    }

    pub(super) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    pub(super) fn harness(&self) -> &Harness {
        &self.0.harness
    }

    pub(super) fn live(&self) -> &LiveDesk {
        &self.0.live
    }

    pub(super) fn replay(&self) -> &str {
        &self.0.replay
    }

    pub(super) fn network_ends(&self) -> Option<TimeMs> {
        self.0.network_ends
    }

    /// This node's account, once it is registered.
    pub(super) fn account(&self) -> Option<AccountId> {
        Some(self.ledger().roster().nodes.get(&self.node()?)?.record.account)
    }

    /// What this node's own source says of its grid now.
    pub(super) fn own_intensity(&self) -> Option<OwnIntensity> {
        self.0.grid.as_ref().map(|grid| grid.shown(TimeMs(clock::wall_ms())))
    }

    pub(crate) fn registration_failed(&self, reason: String) {
        self.0.registration_failure.store(Some(Arc::new(reason)));
    }

    /// Why this node is not registered, while it is not.
    pub(super) fn registration_failure(&self) -> Option<String> {
        self.0.registration_failure.load().as_deref().filter(|_| self.node().is_none()).cloned()
    }

    /// The parts of a registered node.
    pub(super) fn member(&self) -> Result<&Member, ApiError> {
        self.0.member.get().ok_or_else(|| ApiError::unavailable("this node is not a part of the mesh yet; see /readyz"))
    }

    /// This node's number, once it is registered.
    pub(super) fn node(&self) -> Option<NodeId> {
        self.ledger().roster().node_of(&self.control().local_peer_id())
    }
}
