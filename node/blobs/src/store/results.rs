//! Results that wait for their requester. They are exempt from the quota, so that finished work is
//! never deleted.
//!
//! The task service bounds them instead, by refusing a requester's new orders.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_ledger::types::NodeId;
use parking_lot::Mutex;

/// How many of each owner's bytes are exempt from the quota. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(super) struct ExemptBytes(Arc<Mutex<BTreeMap<NodeId, u64>>>);

/// Exempts one blob from the quota until it is dropped.
#[derive(Debug)]
pub(super) struct Exemption {
    totals: ExemptBytes,
    owner: NodeId,
    bytes: u64,
}

impl ExemptBytes {
    pub(super) fn add(&self, owner: NodeId, bytes: u64) -> Exemption {
        *self.0.lock().entry(owner).or_default() += bytes;
        Exemption {
            totals: self.clone(),
            owner,
            bytes,
        }
    }

    pub(super) fn of(&self, owner: NodeId) -> u64 {
        self.0.lock().get(&owner).copied().unwrap_or_default()
    }

    pub(super) fn total(&self) -> u64 {
        self.0.lock().values().sum()
    }
}

impl Drop for Exemption {
    fn drop(&mut self) {
        *self.totals.0.lock().entry(self.owner).or_default() -= self.bytes;
    }
}
