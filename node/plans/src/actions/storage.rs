//! Limits the blobs that the samples of one simulation keep in the owner's store.

use std::collections::BTreeSet;
use std::sync::Arc;

use mesh30k_blobs::quota_bytes;
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::failure::Failure;
use parking_lot::{Mutex, MutexGuard};

/// The simulation of a token's plan stops sampling once the inputs and outputs of its `wasm.run`
/// calls have this size.
const PROPOSAL_STORED_BYTES_MAX: u64 = 128 << 20;

/// The room that is left for the inputs and outputs of `wasm.run`. Clones share it.
///
/// The default has no limit. It is for runs and the owner's simulations, which only the store's
/// quota limits.
#[derive(Clone, Default)]
pub(crate) struct StorageBudget(Option<Arc<Mutex<Usage>>>);

#[derive(Default)]
struct Usage {
    bytes: u64,
    counted: BTreeSet<Hash>,
}

impl StorageBudget {
    pub(crate) fn new(is_proposal: bool) -> Self {
        Self(is_proposal.then(Arc::default))
    }

    /// Counts each blob once, like the store.
    pub(crate) fn count(&self, blobs: impl IntoIterator<Item = BlobRef>) {
        let Some(mut usage) = self.usage() else {
            return;
        };
        for blob in blobs {
            if usage.counted.insert(blob.hash) {
                usage.bytes = usage.bytes.saturating_add(quota_bytes(blob.size));
            }
        }
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.usage()
            .is_some_and(|usage| usage.bytes >= PROPOSAL_STORED_BYTES_MAX)
    }

    /// Fails if no further blob may be stored.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        if self.is_spent() {
            return Err(Failure::declined(format!(
                "the samples of a token's plan have reached their limit of \
                 {PROPOSAL_STORED_BYTES_MAX} bytes; for an estimate, ask the node's owner to \
                 simulate the plan"
            )));
        }
        Ok(())
    }

    fn usage(&self) -> Option<MutexGuard<'_, Usage>> {
        Some(self.0.as_ref()?.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_distinct_blobs_of_a_proposal_spend_the_budget() {
        let half = |name: &[u8]| BlobRef {
            hash: Hash::of(name),
            size: PROPOSAL_STORED_BYTES_MAX / 2,
        };
        for is_proposal in [false, true] {
            let budget = StorageBudget::new(is_proposal);
            budget.count([half(b"a"), half(b"a")]);
            assert!(!budget.is_spent());
            budget.count([half(b"b")]);
            assert_eq!(budget.is_spent(), is_proposal);
        }
    }

    #[test]
    fn clones_share_the_budget_and_refuse_further_blobs() {
        let budget = StorageBudget::new(true);
        let clone = budget.clone();
        assert!(budget.check().is_ok());
        clone.count([BlobRef {
            hash: Hash::ZERO,
            size: PROPOSAL_STORED_BYTES_MAX,
        }]);
        assert!(budget.check().is_err() && clone.check().is_err());
    }
}
