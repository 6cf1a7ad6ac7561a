//! The public part of the node's status, cached so that polling it is cheap.

use std::sync::Arc;

use mesh30k_api::status::SolePower;
use mesh30k_api::verdict::Verdict;
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_runtime::clock;
use parking_lot::Mutex;

use crate::state::ApiState;
use crate::status::current_status;

/// Time for which all requests share one status, in ms.
const REUSE_MS: u64 = 1_000;

/// What anyone may know of the status. It says nothing about the node's machine.
pub(super) struct NetworkHealth {
    /// The monotonic time of the status.
    read_at: TimeMs,
    pub(super) verdict: Verdict,
    pub(super) one_party: Vec<SolePower>,
    pub(super) offline: Vec<NodeId>,
    pub(super) mesh_offset_ms: i64,
}

/// The latest [`NetworkHealth`]. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct HealthCache(Arc<Mutex<Option<Arc<NetworkHealth>>>>);

impl HealthCache {
    /// Returns the health, after replacing it if it is outdated. Blocks.
    pub(super) fn read(&self, state: &ApiState) -> Arc<NetworkHealth> {
        let mut latest = self.0.lock();
        if let Some(health) = latest.as_ref()
            && clock::monotonic().since_ms(health.read_at) < REUSE_MS
        {
            return Arc::clone(health);
        }

        let status = current_status(state);
        let health = NetworkHealth {
            read_at: clock::monotonic(),
            verdict: Verdict::of_network(&status),
            one_party: status.one_party,
            offline: status.offline,
            mesh_offset_ms: status.mesh_offset_ms,
        };
        Arc::clone(latest.insert(Arc::new(health)))
    }
}
