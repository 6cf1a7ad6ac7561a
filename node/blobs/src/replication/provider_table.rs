//! The provider records that a voter keeps.

use std::collections::BTreeMap;

use mesh30k_ledger::types::{Hash, NodeId, TimeMs};

/// Maximum number of providers per blob.
pub(super) const PROVIDERS_MAX: usize = 16;
/// A record that is not renewed expires after 13 hours, which allows for one lost announcement.
pub(super) const RECORD_LIFETIME_MS: u64 = 13 * 3_600_000;
/// Minimum interval between scans for expired records.
const SWEEP_EVERY_MS: u64 = 60_000;

/// Which nodes have announced which blobs.
///
/// Announcements are unverified, so a new provider never displaces another provider of the same
/// blob. When the table is full, a record of the node with the most records is evicted.
pub(super) struct ProviderTable {
    by_blob: BTreeMap<Hash, Vec<NodeId>>,
    /// The same records, with their expiry times.
    by_node: BTreeMap<NodeId, BTreeMap<Hash, TimeMs>>,
    /// Number of records that can be added without an eviction.
    free_slots: usize,
    next_sweep: TimeMs,
}

impl ProviderTable {
    /// Creates a table for at most `records_max` records.
    pub(super) const fn new(records_max: usize) -> Self {
        Self {
            by_blob: BTreeMap::new(),
            by_node: BTreeMap::new(),
            free_slots: records_max,
            next_sweep: TimeMs(0),
        }
    }

    /// Adds or renews a record. Returns `false` if there is no room for it.
    pub(super) fn insert(&mut self, hash: Hash, provider: NodeId, now: TimeMs) -> bool {
        self.sweep(now);
        if !self.get(&hash).contains(&provider) {
            if self.get(&hash).len() >= PROVIDERS_MAX || !self.make_room(provider) {
                return false;
            }
            self.by_blob.entry(hash).or_default().push(provider);
            self.free_slots -= 1;
        }
        self.by_node
            .entry(provider)
            .or_default()
            .insert(hash, now.plus_ms(RECORD_LIFETIME_MS));
        true
    }

    /// Returns the providers of a blob, the earliest first.
    pub(super) fn get(&self, hash: &Hash) -> &[NodeId] {
        self.by_blob.get(hash).map_or(&[], Vec::as_slice)
    }

    fn make_room(&mut self, provider: NodeId) -> bool {
        if self.free_slots == 0 {
            let needed = self.by_node.get(&provider).map_or(0, BTreeMap::len) + 1;
            let largest = self.by_node.iter().max_by_key(|(_, records)| records.len());
            let largest = largest.filter(|(_, records)| records.len() > needed);
            if let Some((hash, node)) =
                largest.and_then(|(node, records)| Some((*records.keys().next()?, *node)))
            {
                self.remove(hash, node);
            }
        }
        self.free_slots > 0
    }

    fn sweep(&mut self, now: TimeMs) {
        if now < self.next_sweep {
            return;
        }
        self.next_sweep = now.plus_ms(SWEEP_EVERY_MS);
        let mut expired = Vec::new();
        for (node, records) in &self.by_node {
            expired.extend(
                records
                    .iter()
                    .filter(|(_, expiry)| **expiry <= now)
                    .map(|(hash, _)| (*hash, *node)),
            );
        }
        for (hash, node) in expired {
            self.remove(hash, node);
        }
        self.by_node.retain(|_, records| !records.is_empty());
    }

    fn remove(&mut self, hash: Hash, provider: NodeId) {
        if self
            .by_node
            .get_mut(&provider)
            .and_then(|records| records.remove(&hash))
            .is_some()
        {
            self.free_slots += 1;
        }
        self.by_blob
            .entry(hash)
            .and_modify(|nodes| nodes.retain(|node| *node != provider));
        if self.get(&hash).is_empty() {
            self.by_blob.remove(&hash);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HONEST: NodeId = NodeId(0);

    #[test]
    fn provider_keeps_its_place_until_it_stops_renewing() {
        let mut table = ProviderTable::new(100);
        let hash = Hash([1; 32]);
        let accepted = (0..50)
            .filter(|node| table.insert(hash, NodeId(*node), TimeMs(0)))
            .count();
        assert!(accepted == PROVIDERS_MAX && table.get(&hash).contains(&HONEST));
        assert!(
            table.insert(hash, HONEST, TimeMs(1_000)),
            "a full list accepts a renewal"
        );
        assert!(table.insert(hash, NodeId(99), TimeMs(RECORD_LIFETIME_MS)));
        assert_eq!(table.get(&hash), [HONEST, NodeId(99)]);
    }

    #[test]
    fn flood_neither_evicts_nor_blocks_other_nodes() {
        let mut table = ProviderTable::new(10);
        for number in 0..=255 {
            let node = if number % 100 == 0 { HONEST } else { NodeId(1) };
            table.insert(Hash([number; 32]), node, TimeMs(0));
        }
        assert!(
            [0, 100, 200]
                .into_iter()
                .all(|number| table.get(&Hash([number; 32])) == [HONEST])
        );
        assert_eq!(table.by_blob.len(), 10);
    }
}
