//! A cache of completed parts. It makes requests idempotent: a repeated request gets the original receipt.

use hashlink::LinkedHashMap;
use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::EscrowId;
use mesh30k_tasks_core::attached::Usage;

use super::wire::WorkId;

/// Maximum number of cached receipts.
const RECEIPTS_MAX: usize = 4_096;
/// Maximum total size of the cached outputs.
const OUTPUT_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DonePart {
    pub(super) receipt: TaskReceipt,
    pub(super) output: Vec<u8>,
    pub(super) usage: Option<Usage>,
}

/// The most recently completed parts, evicted in FIFO order.
#[derive(Debug, Default)]
pub(super) struct ReceiptCache {
    done: LinkedHashMap<WorkId, DonePart>,
    output_bytes: usize,
}

impl ReceiptCache {
    /// Returns the cached result for `work`.
    pub(super) fn get(&self, work: &WorkId) -> Option<&DonePart> {
        self.done.get(work)
    }

    /// Caches a part, unless the same work is already cached.
    pub(super) fn insert(&mut self, work: WorkId, part: DonePart) {
        if !self.done.contains_key(&work) {
            self.keep(work, part);
        }
    }

    /// Caches a part, replacing any cached result for the same work.
    pub(super) fn keep(&mut self, work: WorkId, part: DonePart) {
        self.output_bytes = self.output_bytes.saturating_add(part.output.len());
        if let Some(before) = self.done.insert(work, part) {
            self.output_bytes = self.output_bytes.saturating_sub(before.output.len());
        }
        while self.done.len() > RECEIPTS_MAX || self.output_bytes > OUTPUT_BYTES_MAX {
            let Some((_, forgotten)) = self.done.pop_front() else { break };
            self.output_bytes = self.output_bytes.saturating_sub(forgotten.output.len());
        }
    }

    /// Returns the cached receipts of an escrow, sorted by part.
    pub(super) fn receipts_of(&self, escrow: &EscrowId) -> Vec<TaskReceipt> {
        let mut done: Vec<_> = self.done.iter().filter(|(work, _)| work.escrow == *escrow).collect();
        done.sort_unstable_by_key(|(work, _)| **work);
        done.into_iter().map(|(_, part)| part.receipt).collect()
    }

    /// Returns the escrow and part number of every cached result, newest first.
    pub(super) fn parts(&self) -> Vec<(EscrowId, u32)> {
        self.done.keys().rev().map(|work| (work.escrow, work.part)).collect()
    }

    /// Returns the cached part numbers of an escrow, sorted and deduplicated.
    pub(super) fn parts_of(&self, escrow: &EscrowId) -> Vec<u32> {
        let mut parts: Vec<u32> =
            self.done.keys().filter(|work| work.escrow == *escrow).map(|work| work.part).collect();
        parts.sort_unstable();
        parts.dedup();
        parts
    }
}

#[cfg(test)]
pub(super) mod tests {
    use mesh30k_ledger::features::escrow::{EnergyMethod, TaskReport};
    use mesh30k_ledger::keys::Signature;
    use mesh30k_ledger::types::{AgentId, Hash, NodeId};

    use super::*;

    pub(in super::super) fn receipt(part: u32) -> TaskReceipt {
        let report = TaskReport {
            task: Hash([1; 32]),
            part,
            module: Hash([2; 32]),
            input: Hash([3; 32]),
            output: Hash([4; 32]),
            exit_code: 0,
            fuel: 10,
            wall_us: 20,
            peak_memory_bytes: 30,
            energy_mj: 1,
            energy_method: EnergyMethod::ClassDefault,
            intensity_mg_per_kwh: 400_000,
            renewable_ppm: 0,
            carbon_ug: 1,
            host: NodeId(4),
            agent: AgentId(5),
        };
        TaskReceipt { report, host_signature: Signature([5; 64]), agent_signature: Signature([6; 64]) }
    }

    fn work(part: u32) -> WorkId {
        WorkId { escrow: Hash([9; 32]), part, input: Hash([3; 32]) }
    }

    fn done(part: u32, bytes: usize) -> DonePart {
        DonePart { receipt: receipt(part), output: vec![0; bytes], usage: None }
    }

    #[test]
    fn insert_keeps_first_receipt() {
        let mut cache = ReceiptCache::default();
        cache.insert(work(1), done(1, 3));
        cache.insert(work(1), done(2, 5));
        assert_eq!(cache.get(&work(1)), Some(&done(1, 3)));
        assert_eq!(cache.output_bytes, 3);
        cache.keep(work(1), done(2, 5));
        assert_eq!(cache.get(&work(1)), Some(&done(2, 5)));
        assert_eq!((cache.output_bytes, cache.done.len()), (5, 1), "a re-signed receipt should replace the original");
    }

    #[test]
    fn cache_is_bounded_by_count_and_bytes() {
        let mut cache = ReceiptCache::default();
        for part in 0..u32::try_from(RECEIPTS_MAX).unwrap() + 10 {
            cache.insert(work(part), done(part, 1));
        }
        assert_eq!((cache.done.len(), cache.output_bytes), (RECEIPTS_MAX, RECEIPTS_MAX));
        assert!(cache.get(&work(9)).is_none() && cache.get(&work(10)).is_some());
        for part in 10_000..10_020 {
            cache.insert(work(part), done(part, 1 << 20));
        }
        assert!(cache.output_bytes <= OUTPUT_BYTES_MAX);
        assert!(cache.get(&work(10_019)).is_some());
        assert_eq!(cache.parts_of(&Hash([9; 32])).len(), 16);
        assert_eq!(cache.receipts_of(&Hash([9; 32])).first(), Some(&receipt(10_004)));
        assert!(cache.receipts_of(&Hash([8; 32])).is_empty());
    }
}
