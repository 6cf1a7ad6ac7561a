//! A short-lived cache of search results. Concurrent identical searches share one round of
//! requests.

use std::collections::VecDeque;
use std::sync::Arc;

use mesh30k_membership_core::registry::{Breadth, RegistryView, Search};
use mesh30k_types::time::TimeUs;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::control::clock::MeshClock;

/// A result is cached for 5 ms per host in it. Repeating a search therefore costs at most about 200
/// signature checks per second.
const FRESH_PER_HOST_US: i64 = 5_000;
/// Limits of a result's lifetime (2 s and 15 s). Its hosts would look offline after 30 s.
const FRESH_US_MIN: i64 = 2_000_000;
const FRESH_US_MAX: i64 = 15_000_000;
/// Maximum number of cached searches. The oldest is evicted.
const ENTRIES_MAX: usize = 64;

struct Entry {
    search: Search,
    breadth: Breadth,
    /// The time of the result, its lifetime in microseconds, and the result.
    result: OnceCell<(TimeUs, i64, Arc<RegistryView>)>,
}

/// The latest searches.
#[derive(Default)]
pub(super) struct SearchCache(Mutex<VecDeque<Arc<Entry>>>);

impl SearchCache {
    /// Returns the cached result, or awaits `ask`.
    pub(super) async fn get(
        &self,
        clock: &MeshClock,
        search: &Search,
        breadth: Breadth,
        ask: impl Future<Output = RegistryView>,
    ) -> Arc<RegistryView> {
        let entry = self.entry(search, breadth, clock.now());
        let run = move || async move {
            let registry = ask.await;
            let hosts = registry.sectors().map(|view| view.hosts().count()).sum();
            (clock.now(), lifetime_us(hosts), Arc::new(registry))
        };
        let (.., registry) = entry.result.get_or_init(run).await;
        Arc::clone(registry)
    }

    fn entry(&self, search: &Search, breadth: Breadth, now: TimeUs) -> Arc<Entry> {
        let mut entries = self.0.lock();
        entries.retain(|entry| {
            entry
                .result
                .get()
                .is_none_or(|(at, fresh_us, _)| now.since_us(*at).abs() <= *fresh_us)
        });
        if let Some(entry) = entries
            .iter()
            .find(|entry| entry.breadth == breadth && entry.search == *search)
        {
            return Arc::clone(entry);
        }
        if entries.len() >= ENTRIES_MAX {
            entries.pop_front();
        }
        let entry = Arc::new(Entry {
            search: search.clone(),
            breadth,
            result: OnceCell::new(),
        });
        entries.push_back(Arc::clone(&entry));
        entry
    }
}

fn lifetime_us(hosts: usize) -> i64 {
    i64::try_from(hosts)
        .unwrap_or(i64::MAX)
        .saturating_mul(FRESH_PER_HOST_US)
        .clamp(FRESH_US_MIN, FRESH_US_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_result_is_kept_longer() {
        let cache = SearchCache::default();
        let search = Search::default();
        for (breadth, hosts, is_kept) in [
            (Breadth::Narrow, 48, false),
            (Breadth::Exhaustive, 30_000, true),
        ] {
            let is_cached = |second: i64| {
                cache
                    .entry(&search, breadth, TimeUs(second * 1_000_000))
                    .result
                    .initialized()
            };
            let result = (TimeUs(0), lifetime_us(hosts), Arc::new(RegistryView::new()));
            assert!(
                cache
                    .entry(&search, breadth, TimeUs(0))
                    .result
                    .set(result)
                    .is_ok()
            );
            assert_eq!([1, 10, 20].map(is_cached), [true, is_kept, false]);
        }
    }
}
