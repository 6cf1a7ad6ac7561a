//! Propagation delay of registry updates to a sector's replicas. The values come from the nodes'
//! Prometheus histograms.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context as _, Result};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_terminal::{grouped, percent};
use serde::Serialize;

/// Prefix of the histogram's bucket lines.
const BUCKET: &str = "mesh30k_registry_visible_seconds_bucket{le=\"";

/// Maps each bucket's upper bound, in microseconds, to the cumulative number of updates on all
/// nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DelayHistogram(BTreeMap<u64, u64>);

/// Propagation delay over one interval. Each update counts once per node that received it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct PropagationDelay {
    /// Number of updates received.
    pub changes: u64,
    /// Number of updates received within 500 ms.
    pub within_500ms: u64,
    /// Upper bound of the bucket that contains the 99th percentile, in microseconds.
    pub p99_us: u64,
    /// Upper bound of the bucket that contains the median, in microseconds.
    pub p50_us: u64,
}

impl DelayHistogram {
    /// Scrapes and sums the histograms of these nodes.
    pub fn by(clients: &[ApiClient]) -> Result<Self> {
        let mut seen = Self::default();
        for client in clients {
            let text = client
                .call_text(routes::METRICS)
                .with_context(|| format!("cannot read the metrics of {}", client.base()))?;
            seen.add(&text);
        }
        Ok(seen)
    }

    fn add(&mut self, text: &str) {
        for line in text.lines().filter_map(|line| line.strip_prefix(BUCKET)) {
            let Some((bound, count)) = line.split_once("\"} ") else {
                continue;
            };
            let bound_us = bound
                .parse::<f64>()
                .map_or(u64::MAX, |seconds| (seconds * 1e6).round() as u64);
            let sum = self.0.entry(bound_us).or_default();
            *sum = sum.saturating_add(count.trim().parse().unwrap_or(0));
        }
    }

    /// Returns the statistics of the updates received since `earlier`.
    pub fn since(&self, earlier: &Self) -> PropagationDelay {
        let up_to = |bound: u64, count: u64| {
            count.saturating_sub(earlier.0.get(&bound).copied().unwrap_or(0))
        };
        let seen: BTreeMap<u64, u64> = self
            .0
            .iter()
            .map(|(bound, count)| (*bound, up_to(*bound, *count)))
            .collect();

        let changes = seen.values().copied().max().unwrap_or(0);
        let bound_of = |share: f64| {
            let wanted = changes as f64 * share;
            let reached = seen
                .iter()
                .find(|(_, count)| changes > 0 && **count as f64 >= wanted);
            reached.map_or(0, |(bound, _)| *bound)
        };

        PropagationDelay {
            changes,
            within_500ms: seen.get(&500_000).copied().unwrap_or(0),
            p99_us: bound_of(0.99),
            p50_us: bound_of(0.5),
        }
    }
}

impl fmt::Display for PropagationDelay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let share = percent(self.within_500ms, self.changes);
        let count = grouped(self.changes);
        let bound = |us: u64| {
            if us > 10_000_000 {
                "above 5 s".to_owned()
            } else {
                format!("within {} ms", us / 1_000)
            }
        };
        write!(
            f,
            "p50 {}, p99 {}; {share} within 500 ms, {count} samples",
            bound(self.p50_us),
            bound(self.p99_us)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_node_buckets_and_subtracts_earlier_counts() {
        let text = |a: u64, b: u64, all: u64| {
            format!(
                "# HELP x\n{BUCKET}0.005\"}} {a}\n{BUCKET}0.5\"}} {b}\n{BUCKET}+Inf\"}} {all}\n\
                 mesh30k_registry_visible_seconds_sum 4\n"
            )
        };
        let mut before = DelayHistogram::default();
        before.add(&text(1, 1, 2));
        let mut after = DelayHistogram::default();
        after.add(&text(61, 98, 102));
        after.add(&text(0, 0, 0));
        let visible = after.since(&before);
        assert_eq!(
            visible,
            PropagationDelay {
                changes: 100,
                within_500ms: 97,
                p99_us: u64::MAX,
                p50_us: 5_000
            }
        );
        let line = visible.to_string();
        assert!(
            line.contains("p50 within 5 ms, p99 above 5 s; 97.0 % within 500 ms"),
            "{line}"
        );
        assert_eq!(after.since(&after), PropagationDelay::default());
    }
}
