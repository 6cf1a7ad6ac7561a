//! Limits the blobs that the samples of one simulation keep in the owner's store.

use std::collections::BTreeSet;

use mesh30k_blobs::quota_bytes;
use mesh30k_ledger::types::Hash;
use mesh30k_types::blob::BlobRef;

/// The simulation of a token's plan stops sampling once the inputs and outputs of its `wasm.run` calls have this size.
pub(super) const PROPOSAL_STORED_BYTES_MAX: u64 = 128 << 20;

/// The room that is left for the inputs and outputs of `wasm.run`.
pub(super) struct StorageBudget {
    /// `None` for the owner, whom only the store's quota limits.
    left_bytes: Option<u64>,
    counted: BTreeSet<Hash>,
}

impl StorageBudget {
    pub(super) fn new(is_proposal: bool) -> Self {
        Self { left_bytes: is_proposal.then_some(PROPOSAL_STORED_BYTES_MAX), counted: BTreeSet::new() }
    }

    /// Counts each blob once, like the store.
    pub(super) fn count(&mut self, blobs: impl IntoIterator<Item = BlobRef>) {
        let Some(left_bytes) = &mut self.left_bytes else { return };
        for blob in blobs {
            if self.counted.insert(blob.hash) {
                *left_bytes = left_bytes.saturating_sub(quota_bytes(blob.size));
            }
        }
    }

    pub(super) fn is_spent(&self) -> bool {
        self.left_bytes == Some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_distinct_blobs_of_a_proposal_spend_the_budget() {
        let half = |name: &[u8]| BlobRef { hash: Hash::of(name), size: PROPOSAL_STORED_BYTES_MAX / 2 };
        for is_proposal in [false, true] {
            let mut budget = StorageBudget::new(is_proposal);
            budget.count([half(b"a"), half(b"a")]);
            assert!(!budget.is_spent());
            budget.count([half(b"b")]);
            assert_eq!(budget.is_spent(), is_proposal);
        }
    }
}
