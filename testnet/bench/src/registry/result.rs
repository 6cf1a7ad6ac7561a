//! Registry benchmark results as text and JSON.

use mesh30k_terminal::{grouped, table};
use serde::Serialize;

use super::load::Load;
use crate::tools::{LatencyStats, median};

/// The results of one system in one run.
#[derive(Clone, Debug, Serialize)]
pub struct Side {
    /// Memory used by the 30,000 records, in bytes.
    pub rss_bytes: u64,
    /// Point read latency, measured from the scheduled time.
    pub read: LatencyStats,
    /// Latency of a pipeline of 16 point reads, measured from its start (Redis only).
    pub read_pipelined: Option<LatencyStats>,
    /// Latency of a query for the best 50 records, measured from the scheduled time.
    pub query: LatencyStats,
    /// Latency of the same query when it returns only ids (Redis only).
    pub query_ids: Option<LatencyStats>,
    /// Update lag: the time from an update's scheduled start until readers can see it.
    pub lag: LatencyStats,
    /// CPU cost of the updates, in parts per million of one core. For Redis this includes both server and client.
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
    /// Our registry, one entry per run.
    pub ours: Vec<Side>,
    /// Redis without pipelining. Empty if Redis is not installed.
    pub redis: Vec<Side>,
    /// Redis with one pipeline per log entry. Empty if Redis is not installed.
    pub redis_pipelined: Vec<Side>,
}

/// Message shown when Redis is not installed.
pub const NO_REDIS: &str =
    "redis-server is not installed; skipping the comparison. Install it with `apt-get install redis-server`.";

impl RegistryReport {
    /// Creates an empty report for this workload.
    #[must_use]
    pub const fn new(agents: u64, load: &Load) -> Self {
        Self {
            agents,
            changes_per_s: load.changes_per_s,
            reads_per_s: load.reads_per_s,
            queries_per_s: load.queries_per_s,
            ours: Vec::new(),
            redis: Vec::new(),
            redis_pipelined: Vec::new(),
        }
    }

    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let sides = [("ours", &self.ours), ("redis", &self.redis), ("redis, pipelined", &self.redis_pipelined)];
        let sides: Vec<_> = sides.into_iter().filter(|(_, runs)| !runs.is_empty()).collect();
        let mut lines = vec![format!(
            "{} records; per second: {} updates, {} reads, {} queries; median of {} runs",
            grouped(self.agents),
            grouped(u64::from(self.changes_per_s)),
            grouped(u64::from(self.reads_per_s)),
            grouped(u64::from(self.queries_per_s)),
            self.ours.len(),
        )];
        let headings: Vec<&str> = std::iter::once("").chain(sides.iter().map(|(name, _)| *name)).collect();
        let row = |what: &str, value: &dyn Fn(&Side) -> Option<f64>| {
            let cells = sides.iter().map(|(_, runs)| {
                let samples: Vec<f64> = runs.iter().filter_map(value).collect();
                if samples.is_empty() { "-".to_owned() } else { format!("{:.1}", median(samples)) }
            });
            std::iter::once(what.to_owned()).chain(cells).collect::<Vec<String>>()
        };
        // Report memory from the first run only, because later runs reuse memory that the allocator kept.
        let first = sides.iter().map(|(_, runs)| runs.first().map_or(0.0, |side| side.rss_bytes as f64));
        let mib = first.map(|bytes| format!("{:.1}", bytes / f64::from(1 << 20)));
        let memory = std::iter::once("memory for records, MiB".to_owned()).chain(mib).collect();
        let rows = vec![
            row("point read p50, us", &|side| Some(side.read.p50_us)),
            row("point read p99, us", &|side| Some(side.read.p99_us)),
            row("16 pipelined point reads p99, us", &|side| Some(side.read_pipelined?.p99_us)),
            row("best 50, records p50, us", &|side| Some(side.query.p50_us)),
            row("best 50, records p99, us", &|side| Some(side.query.p99_us)),
            row("best 50, ids only p50, us", &|side| Some(side.query_ids?.p50_us)),
            row("update lag p50, us", &|side| Some(side.lag.p50_us)),
            row("update lag p99, us", &|side| Some(side.lag.p99_us)),
            row("update CPU, % of one core", &|side| Some(side.changes_cpu_ppm as f64 / 1e4)),
            memory,
        ];
        let right: Vec<usize> = (1..headings.len()).collect();
        lines.extend(table(&headings, &right, rows));
        if self.redis.is_empty() {
            lines.push(NO_REDIS.to_owned());
        }
        lines
    }
}
