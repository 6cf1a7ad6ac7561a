//! Registry benchmark results as text and JSON.

use mesh30k_terminal::{grouped, table};
use serde::Serialize;

use super::load::Load;
use crate::tools::{LatencyStats, median};

/// The results of one run.
#[derive(Clone, Debug, Serialize)]
pub struct RegistryRun {
    /// Memory used by the 30,000 records, in bytes.
    pub rss_bytes: u64,
    /// Point read latency, measured from the scheduled time.
    pub read: LatencyStats,
    /// Latency of a query for the best 50 records, measured from the scheduled time.
    pub query: LatencyStats,
    /// Update lag: the time from an update's scheduled start until readers can see it.
    pub lag: LatencyStats,
    /// CPU cost of the updates, in parts per million of one core.
    pub changes_cpu_ppm: u64,
}

/// The results of all runs.
#[derive(Clone, Debug, Serialize)]
pub struct RegistryReport {
    /// Number of records.
    pub agents: u64,
    /// Requested updates per second.
    pub changes_per_s: u32,
    /// Requested point reads per second.
    pub reads_per_s: u32,
    /// Requested queries per second.
    pub queries_per_s: u32,
    pub runs: Vec<RegistryRun>,
}

impl RegistryReport {
    /// Creates an empty report for this workload.
    pub const fn new(agents: u64, load: &Load) -> Self {
        Self {
            agents,
            changes_per_s: load.changes_per_s,
            reads_per_s: load.reads_per_s,
            queries_per_s: load.queries_per_s,
            runs: Vec::new(),
        }
    }

    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![format!(
            "{} records; per second: {} updates, {} reads, {} queries; median of {} runs",
            grouped(self.agents),
            grouped(u64::from(self.changes_per_s)),
            grouped(u64::from(self.reads_per_s)),
            grouped(u64::from(self.queries_per_s)),
            self.runs.len(),
        )];

        let row = |label: &str, value: f64| vec![label.to_owned(), format!("{value:.1}")];
        let median_of =
            |value: fn(&RegistryRun) -> f64| median(self.runs.iter().map(value).collect());
        // Report memory from the first run only, because later runs reuse memory that the allocator
        // kept.
        let rss_bytes = self.runs.first().map_or(0, |run| run.rss_bytes);
        let rows = vec![
            row("point read p50, us", median_of(|run| run.read.p50_us)),
            row("point read p99, us", median_of(|run| run.read.p99_us)),
            row("best 50 p50, us", median_of(|run| run.query.p50_us)),
            row("best 50 p99, us", median_of(|run| run.query.p99_us)),
            row("update lag p50, us", median_of(|run| run.lag.p50_us)),
            row("update lag p99, us", median_of(|run| run.lag.p99_us)),
            row(
                "update CPU, % of one core",
                median_of(|run| run.changes_cpu_ppm as f64 / 1e4),
            ),
            row(
                "memory for records, MiB",
                rss_bytes as f64 / f64::from(1 << 20),
            ),
        ];
        lines.extend(table(&["measurement", "result"], &[1], rows));
        lines
    }
}
