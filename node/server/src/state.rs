//! Shared state of the API handlers.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use mesh30k_agents::{AttachService, Attached, SavedAgents};
use mesh30k_arrival::{ArrivalHandle, Harness};
use mesh30k_blobs::Blobs;
use mesh30k_chain::LedgerHandle;
use mesh30k_home::tokens::Tokens;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::types::{AccountId, NodeId, TimeMs};
use mesh30k_membership::duties::DutyHandle;
use mesh30k_membership::mesh::MeshHandle;
use mesh30k_membership::private::RemovalWatch;
use mesh30k_membership::reachability::{CopyReport, CopyWatch, Reachability, ReachabilityWatch};
use mesh30k_models::Gateway;
use mesh30k_models::conversation::ConversationStore;
use mesh30k_models::serving::Serving;
use mesh30k_p2p::Control;
use mesh30k_plans::Plans;
use mesh30k_repair::conflicts::ConflictHandle;
use mesh30k_repair::heal::Healer;
use mesh30k_resources::grid::GridHandle;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_tasks::TaskHandle;
use parking_lot::{Mutex, MutexGuard};

use super::carbon::SummaryCache;
use super::explorer::HealthCache;
use super::gov::RankingCache;
use super::live::LiveHub;
use crate::http::hosts::AllowedHosts;
use crate::http::problem::ApiError;
use crate::status::trends::TrendStore;
use crate::status::usage::UsageWindow;

/// The node's mesh components. They start only after the node is registered on the ledger.
#[derive(Clone)]
pub struct Member {
    /// Sectors, cluster leads, the registry and freezes.
    pub mesh: MeshHandle,
    pub arrival: ArrivalHandle,
    pub blobs: Blobs,
    pub tasks: TaskHandle,
    /// Requests to language models in the OpenAI format.
    pub gateway: Gateway,
    /// The model files that this node serves.
    pub serving: Serving,
    pub conversations: ConversationStore,
    pub plans: Plans,
    pub conflicts: ConflictHandle,
    pub attached: Attached,
    /// The agents that start with the node.
    pub saved: SavedAgents,
    pub healer: Healer,
    pub attach_service: AttachService,
    /// Duties that submit transactions automatically.
    pub duties: DutyHandle,
}

/// Who may use the API, and what the dashboard may sign.
#[derive(Clone)]
pub struct ApiAccess {
    /// The address on which the API listens.
    pub address: SocketAddr,
    pub hosts: AllowedHosts,
    pub tokens: Tokens,
    /// The key with which the dashboard signs: the member's key in a private mesh, and none on a
    /// public network.
    pub member_key: Option<Arc<SecretKey>>,
    /// The node's data directory, which has the journal of what that key has signed.
    pub data_dir: PathBuf,
}

/// The dependencies of the API handlers.
#[derive(Clone)]
pub struct ApiParts {
    pub ledger: LedgerHandle,
    /// Handle to the p2p network.
    pub control: Control,
    /// Results of the reachability checks.
    pub findings: ReachabilityWatch,
    pub copy_reports: CopyWatch,
    /// The members of a private mesh that have recovered it without this node.
    pub removal: RemovalWatch,
    /// Prometheus metrics.
    pub metrics: Metrics,
    /// The test harness. On test networks, it records actual timings and injects faults.
    pub harness: Harness,
    /// The node's mesh components. Set once the node is registered and they are running.
    pub member: Arc<OnceLock<Member>>,
    /// Describes the recorded network delays that are replayed for this node's agents on a testnet.
    /// Empty if no delays are replayed.
    pub replay: String,
    /// End date of the network, from the network file.
    pub network_ends: Option<TimeMs>,
    /// The carbon intensity and disaster feeds, if any are configured.
    pub grid: Option<GridHandle>,
    /// Reason why the last registration attempt failed.
    pub registration_failure: Arc<ArcSwapOption<String>>,
    /// Broadcast hub of the live stream.
    pub live: LiveHub,
    pub access: ApiAccess,
    /// The history of key metrics.
    pub trends: TrendStore,
}

/// Shared state of the API handlers. Clones share the same state.
#[derive(Clone)]
pub struct ApiState(
    Arc<ApiParts>,
    RankingCache,
    Arc<Mutex<UsageWindow>>,
    SummaryCache,
    HealthCache,
);

impl ApiState {
    /// Creates the state from its parts.
    pub fn new(parts: ApiParts) -> Self {
        Self(
            Arc::new(parts),
            RankingCache::default(),
            Arc::default(),
            SummaryCache::default(),
            HealthCache::default(),
        )
    }

    pub(super) fn ledger(&self) -> &LedgerHandle {
        &self.0.ledger
    }

    pub(super) const fn ranking(&self) -> &RankingCache {
        &self.1
    }

    pub(super) fn usage(&self) -> MutexGuard<'_, UsageWindow> {
        self.2.lock()
    }

    pub(super) const fn summary(&self) -> &SummaryCache {
        &self.3
    }

    pub(super) const fn network_health(&self) -> &HealthCache {
        &self.4
    }

    pub(super) fn control(&self) -> &Control {
        &self.0.control
    }

    pub(super) fn removal(&self) -> &RemovalWatch {
        &self.0.removal
    }

    pub(super) fn has_forked(&self, node: NodeId) -> bool {
        self.0.removal.has_forked(node) || self.ledger().trust().branch().has_forked(node)
    }

    pub(super) fn finding(&self) -> Option<Reachability> {
        self.0.findings.borrow().clone()
    }

    pub(super) fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    pub(super) fn harness(&self) -> &Harness {
        &self.0.harness
    }

    pub(super) fn live(&self) -> &LiveHub {
        &self.0.live
    }

    pub(super) fn access(&self) -> &ApiAccess {
        &self.0.access
    }

    pub(super) fn tokens(&self) -> &Tokens {
        &self.0.access.tokens
    }

    pub(super) fn trends(&self) -> &TrendStore {
        &self.0.trends
    }

    /// Returns the cell that holds the node's mesh components once they are running.
    pub(super) fn member_cell(&self) -> Arc<OnceLock<Member>> {
        Arc::clone(&self.0.member)
    }

    pub(super) fn copy_report(&self) -> Option<CopyReport> {
        *self.0.copy_reports.borrow()
    }

    pub(super) fn replay(&self) -> &str {
        &self.0.replay
    }

    pub(super) fn network_ends(&self) -> Option<TimeMs> {
        self.0.network_ends
    }

    /// Returns this node's account, once the node is registered.
    pub(super) fn account(&self) -> Option<AccountId> {
        Some(
            self.ledger()
                .reader()
                .roster()
                .nodes
                .get(&self.node()?)?
                .record
                .account,
        )
    }

    pub(super) fn grid(&self) -> Option<&GridHandle> {
        self.0.grid.as_ref()
    }

    /// Records the error of the last attempt to register this node. `status` shows it.
    pub fn registration_failed(&self, reason: String) {
        self.0.registration_failure.store(Some(Arc::new(reason)));
    }

    /// Returns the last registration error, or `None` if the node is now registered.
    pub(super) fn registration_failure(&self) -> Option<String> {
        if self.node().is_some() {
            return None;
        }
        self.0.registration_failure.load().as_deref().cloned()
    }

    /// Returns the components of a registered node, or a 503 error if they are not running yet.
    pub(super) fn member(&self) -> Result<&Member, ApiError> {
        self.0.member.get().ok_or_else(ApiError::not_joined)
    }

    /// Returns this node's id, once the node is registered.
    pub(super) fn node(&self) -> Option<NodeId> {
        self.ledger()
            .reader()
            .roster()
            .node_of(&self.control().local_peer_id())
    }
}
