//! The node's Prometheus metrics and their text encoding for `/metrics`.

use mesh30k_chain_core::ChunkOutcome;
use prometheus::{
    Counter, Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, TextEncoder,
};

use super::actions::ActionMetrics;
use super::blobs::BlobMetrics;
use super::duties::DutyMetrics;
use super::feeds::FeedMetrics;
use super::governance::GovernanceMetrics;
use super::health::HealthMetrics;
use super::misbehaviour::MisbehaviourMetrics;
use super::models::ModelMetrics;
use super::public_port;
use super::resources::ResourceMetrics;
use crate::{output, supervise};

/// Content type of the Prometheus text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Buckets of the release error histogram. They include the SLO windows of 5, 10 and 50 ms.
const RELEASE_ERROR_BOUNDS_S: [f64; 11] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.25, 1.0,
];
/// Buckets of the registry propagation latency histogram. The target is 500 ms at the 99th
/// percentile.
const PROPAGATION_BOUNDS_S: [f64; 12] = [
    0.005, 0.01, 0.025, 0.05, 0.1, 0.15, 0.2, 0.3, 0.4, 0.5, 1.0, 5.0,
];
/// Buckets of the task duration histogram.
const TASK_BOUNDS_S: [f64; 10] = [0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1.0, 3.0, 10.0, 60.0];

/// A metric could not be registered or encoded. This indicates a bug.
#[derive(Debug, thiserror::Error)]
#[error("metrics: {0}")]
pub struct MetricError(String);

impl From<prometheus::Error> for MetricError {
    fn from(error: prometheus::Error) -> Self {
        Self(error.to_string())
    }
}

/// The outcome of a task, used as a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskOutcome {
    /// The task ran to completion.
    Completed,
    /// The task returned a failure code.
    Failed,
    /// The task was refused before it ran.
    Refused,
    /// The task hit a limit, trapped or was cancelled.
    Stopped,
}

impl TaskOutcome {
    fn label(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Refused => "refused",
            Self::Stopped => "stopped",
        }
    }
}

/// All metrics of a node. Clones share the same values.
#[derive(Debug, Clone)]
pub struct Metrics {
    registry: Registry,
    /// Number of blocks finalised on this node.
    pub blocks_final: IntCounter,
    /// Height of the last final block.
    pub final_height: IntGauge,
    /// The level of the node's verdict on health. It is set at each scrape.
    pub health_level: IntGauge,
    /// Number of transactions executed in final blocks.
    pub transactions_final: IntCounter,
    /// Number of transactions rejected, either by this node or during block execution.
    pub transactions_refused: IntCounter,
    /// Number of failed scheduled ledger actions.
    pub due_failed: IntCounter,
    /// Number of transactions in the mempool.
    pub pool_transactions: IntGauge,
    /// Number of stored pieces of evidence against validators.
    pub evidence_kept: IntGauge,
    /// Number of stored pieces of evidence that have not yet led to a penalty.
    pub evidence_unsettled: IntGauge,
    /// Number of pieces of evidence submitted to the ledger by this node.
    pub evidence_submitted: IntCounter,
    /// Misbehaviour counters.
    pub conduct: MisbehaviourMetrics,
    /// Number of snapshot chunks served to other nodes.
    pub sync_chunks_served: IntCounter,
    /// Duty metrics.
    pub duties: DutyMetrics,
    /// The health of the carbon and disaster feeds.
    pub feeds: FeedMetrics,
    /// The machine's state and the node's offer.
    pub resources: ResourceMetrics,
    pub health: HealthMetrics,
    pub blobs: BlobMetrics,
    pub models: ModelMetrics,
    pub actions: ActionMetrics,
    pub governance: GovernanceMetrics,
    /// Number of connected peers.
    pub peers: IntGauge,
    /// Number of agents hosted by this node.
    pub agents: IntGauge,
    /// Number of events orchestrated by this node.
    pub cascades: IntCounter,
    /// Number of agents whose calibration is locked because of a suspected timing attack.
    pub locked_agents: IntGauge,
    /// Number of heartbeat batches sent or aggregated by this node.
    pub beats: IntCounter,
    /// Number of freeze commands applied on this node.
    pub freezes: IntCounter,
    /// Number of currently frozen scopes.
    pub frozen_scopes: IntGauge,
    /// Free disk space for the data directory, in bytes.
    pub disk_free_bytes: IntGauge,
    /// 1 while the node is read-only because of low disk space.
    pub disk_read_only: IntGauge,
    task_s: Histogram,
    task_energy_j: Counter,
    release_error_s: Histogram,
    visible_s: Histogram,
    conflicts: IntCounter,
    drops: IntCounterVec,
    refusals: IntCounterVec,
    faults: IntGaugeVec,
    unresolved: IntGaugeVec,
    sync_chunks: IntCounterVec,
    tasks: IntCounterVec,
    leads: IntGaugeVec,
    targets_met: IntGaugeVec,
}

impl Metrics {
    /// Creates and registers all metrics.
    ///
    /// # Errors
    /// Returns [`MetricError`] if two metrics have the same name, which a test rules out.
    pub fn new() -> Result<Self, MetricError> {
        let registry = registry_of_process()?;
        let r = &registry;
        Ok(Self {
            blocks_final: counter(
                r,
                "mesh30k_ledger_blocks_final_total",
                "Blocks finalised on this node.",
            )?,
            final_height: gauge(
                r,
                "mesh30k_ledger_final_height",
                "Height of the last final block.",
            )?,
            health_level: gauge(
                r,
                "mesh30k_health_level",
                "The verdict of `mesh30k status`: 0 well, 1 warning, 2 getting ready, 3 frozen, \
                 4 failure.",
            )?,
            transactions_final: counter(
                r,
                "mesh30k_ledger_transactions_final_total",
                "Transactions in final blocks.",
            )?,
            transactions_refused: counter(
                r,
                "mesh30k_ledger_transactions_refused_total",
                "Transactions refused.",
            )?,
            due_failed: counter(
                r,
                "mesh30k_ledger_due_failed_total",
                "Failed scheduled ledger actions (a bug).",
            )?,
            pool_transactions: gauge(
                r,
                "mesh30k_ledger_mempool_transactions",
                "Transactions in the mempool.",
            )?,
            evidence_kept: gauge(
                r,
                "mesh30k_evidence_stored",
                "Stored pieces of evidence against validators.",
            )?,
            evidence_unsettled: gauge(
                r,
                "mesh30k_evidence_unsettled",
                "Stored evidence without a penalty yet.",
            )?,
            evidence_submitted: counter(
                r,
                "mesh30k_evidence_submitted_total",
                "Evidence sent to the ledger.",
            )?,
            conduct: MisbehaviourMetrics::new(r)?,
            sync_chunks_served: counter(
                r,
                "mesh30k_sync_chunks_served_total",
                "Snapshot chunks served to peers.",
            )?,
            duties: DutyMetrics::new(r)?,
            feeds: FeedMetrics::new(r)?,
            resources: ResourceMetrics::new(r)?,
            health: HealthMetrics::new(r)?,
            blobs: BlobMetrics::new(r)?,
            models: ModelMetrics::new(r)?,
            actions: ActionMetrics::new(r)?,
            governance: GovernanceMetrics::new(r)?,
            peers: gauge(r, "mesh30k_p2p_peers", "Connected peers.")?,
            agents: gauge(r, "mesh30k_agents_hosted", "Agents hosted by this node.")?,
            cascades: counter(
                r,
                "mesh30k_arrival_cascades_total",
                "Events this node orchestrated.",
            )?,
            locked_agents: gauge(
                r,
                "mesh30k_arrival_locked_agents",
                "Agents whose calibration is locked.",
            )?,
            beats: counter(
                r,
                "mesh30k_registry_heartbeats_total",
                "Heartbeat batches sent or aggregated.",
            )?,
            freezes: counter(
                r,
                "mesh30k_freeze_commands_total",
                "Freeze commands applied.",
            )?,
            frozen_scopes: gauge(r, "mesh30k_freeze_scopes", "Scopes currently frozen.")?,
            disk_free_bytes: gauge(
                r,
                "mesh30k_disk_free_bytes",
                "Free space on the disk of the data directory.",
            )?,
            disk_read_only: gauge(
                r,
                "mesh30k_disk_read_only",
                "1 while read-only because of low disk space.",
            )?,
            task_s: histogram(
                r,
                "mesh30k_task_duration_seconds",
                "Wall time of a task.",
                &TASK_BOUNDS_S,
            )?,
            task_energy_j: fractions(
                r,
                "mesh30k_task_energy_joules_total",
                "Task energy, as stated in receipts.",
            )?,
            release_error_s: histogram(
                r,
                "mesh30k_arrival_release_error_seconds",
                "Estimated absolute difference between an agent's release time and the event's \
                 target time.",
                &RELEASE_ERROR_BOUNDS_S,
            )?,
            visible_s: histogram(
                r,
                "mesh30k_registry_visible_seconds",
                "Latency from a host's agent report to its visibility in this node's registry, for \
                 replicated sectors.",
                &PROPAGATION_BOUNDS_S,
            )?,
            conflicts: counter(
                r,
                "mesh30k_arrival_conflicts_total",
                "Agents that answered CONFLICT.",
            )?,
            drops: counters(
                r,
                "mesh30k_queue_dropped_total",
                "Messages dropped because a queue was full.",
                "queue",
            )?,
            refusals: counters(
                r,
                "mesh30k_arrival_refused_total",
                "Event delivery messages that this node refused or did not send.",
                "reason",
            )?,
            faults: gauges(
                r,
                "mesh30k_arrival_faults",
                "Event delivery faults detected by the state machines currently running on this \
                 node, by kind.",
                "kind",
            )?,
            unresolved: gauges(
                r,
                "mesh30k_conflict_unresolved",
                "Open conflicts, and agents in quarantine.",
                "state",
            )?,
            sync_chunks: counters(
                r,
                "mesh30k_sync_chunks_total",
                "Snapshot chunk requests, by outcome.",
                "outcome",
            )?,
            tasks: counters(
                r,
                "mesh30k_task_runs_total",
                "Task runs, by outcome.",
                "outcome",
            )?,
            targets_met: gauges(
                r,
                "mesh30k_slo_met",
                "1 if the SLI meets its SLO target.",
                "sli",
            )?,
            leads: gauges(
                r,
                "mesh30k_lead_roles",
                "Raft groups and clusters that this node leads.",
                "role",
            )?,
            registry,
        })
    }

    /// Records an agent's release time relative to the event's target time, in microseconds
    /// (negative is early).
    pub fn observe_release(&self, error_us: i64) {
        // The value is far below 2^53, so the conversion to f64 is exact.
        self.release_error_s
            .observe(error_us.unsigned_abs() as f64 / 1e6);
    }

    /// Records how long a registry change took to become visible on this node, in microseconds.
    pub fn observe_visible(&self, after_us: i64) {
        self.visible_s.observe(after_us.max(0) as f64 / 1e6);
    }

    /// Counts agents that answered CONFLICT.
    pub fn count_conflicts(&self, number: u64) {
        self.conflicts.inc_by(number);
    }

    /// Counts messages dropped because a queue was full. `queue` must be a constant, to bound label
    /// cardinality.
    pub fn count_drops(&self, queue: &'static str, number: u64) {
        self.drops.with_label_values(&[queue]).inc_by(number);
    }

    /// Counts a refused event delivery message. `reason` must be a constant, to bound label
    /// cardinality.
    pub fn count_refusal(&self, reason: &'static str) {
        self.refusals.with_label_values(&[reason]).inc();
    }

    /// Sets the number of detected event delivery faults of one kind. `kind` must be a constant.
    pub fn set_faults(&self, kind: &'static str, number: u64) {
        self.faults
            .with_label_values(&[kind])
            .set(i64::try_from(number).unwrap_or(i64::MAX));
    }

    /// Counts the outcome of a snapshot chunk request.
    pub fn count_chunk(&self, outcome: ChunkOutcome) {
        self.sync_chunks.with_label_values(&[outcome.label()]).inc();
    }

    /// Counts chunk requests that timed out. The chunks may still arrive.
    pub fn count_late_chunks(&self, number: usize) {
        self.sync_chunks
            .with_label_values(&["late"])
            .inc_by(number as u64);
    }

    /// Records a finished task.
    pub fn count_task(&self, outcome: TaskOutcome, wall_us: u64, energy_mj: u64) {
        self.tasks.with_label_values(&[outcome.label()]).inc();
        if outcome != TaskOutcome::Refused {
            self.task_s.observe(wall_us as f64 / 1e6);
            self.task_energy_j.inc_by(energy_mj as f64 / 1e3);
        }
    }

    /// Returns the number of task runs on this node, and their energy in joules.
    pub fn task_totals(&self) -> (u64, f64) {
        (self.task_s.get_sample_count(), self.task_energy_j.get())
    }

    /// Sets the mesh-wide numbers of open conflicts, urgent conflicts and quarantined agents.
    pub fn set_conflicts(&self, open: u32, urgent: u32, quarantined: u32) {
        for (state, number) in [
            ("open", open),
            ("urgent", urgent),
            ("quarantined", quarantined),
        ] {
            self.unresolved
                .with_label_values(&[state])
                .set(number.into());
        }
    }

    /// Sets whether an SLI meets its target. `None` removes the series.
    pub fn set_target_met(&self, sli: &str, met: Option<bool>) {
        match met {
            Some(met) => self.targets_met.with_label_values(&[sli]).set(met.into()),
            None => drop(self.targets_met.remove_label_values(&[sli])),
        }
    }

    /// Sets the number of Raft groups or clusters that this node leads. `role` must be a constant:
    /// "validator", "coordinator" or "lead".
    pub fn set_leads(&self, role: &'static str, number: i64) {
        self.leads.with_label_values(&[role]).set(number);
    }

    /// Encodes the node's metrics in the Prometheus text format, followed by those of `other`
    /// (libp2p's registry).
    pub fn encode(
        &self,
        other: Option<&prometheus_client::registry::Registry>,
    ) -> Result<String, MetricError> {
        let mut text = TextEncoder::new().encode_to_string(&self.registry.gather())?;
        if let Some(other) = other {
            let mut open_metrics = String::new();
            // `encode_registry` omits the "# EOF" marker, which the Prometheus text format does not
            // have.
            prometheus_client::encoding::text::encode_registry(&mut open_metrics, other)
                .map_err(|error| MetricError(error.to_string()))?;
            text.extend(open_metrics.split("# HELP ").skip(1).map(in_text_format));
        }
        Ok(text)
    }
}

/// Converts one OpenMetrics family to the Prometheus text format. `family` must start at the metric
/// name.
///
/// OpenMetrics omits the `_total` suffix when it declares a counter. This function adds the suffix,
/// because Prometheus would otherwise not match the samples to their type and help.
fn in_text_format(family: &str) -> String {
    let (name, rest) = family.split_once(' ').unwrap_or_default();
    match rest.split_once(&format!("# TYPE {name} counter\n")) {
        Some((help, samples)) => {
            format!("# HELP {name}_total {help}# TYPE {name}_total counter\n{samples}")
        }
        None => format!("# HELP {family}"),
    }
}

/// Creates a registry that contains the process-wide metrics.
fn registry_of_process() -> Result<Registry, MetricError> {
    let registry = Registry::new();
    registry.register(Box::new(supervise::PANICS.clone()))?;
    registry.register(Box::new(output::LOST.clone()))?;
    registry.register(Box::new(public_port::REQUESTS.clone()))?;
    registry.register(Box::new(public_port::RATE_LIMITED.clone()))?;
    registry.register(Box::new(public_port::DROPPED.clone()))?;
    registry.register(Box::new(public_port::FILE_EXPIRY_S.clone()))?;
    Ok(registry)
}

pub(super) fn counter(
    registry: &Registry,
    name: &str,
    help: &str,
) -> Result<IntCounter, MetricError> {
    let metric = IntCounter::new(name, help)?;
    registry.register(Box::new(metric.clone()))?;
    Ok(metric)
}

fn fractions(registry: &Registry, name: &str, help: &str) -> Result<Counter, MetricError> {
    let metric = Counter::new(name, help)?;
    registry.register(Box::new(metric.clone()))?;
    Ok(metric)
}

pub(super) fn gauge(registry: &Registry, name: &str, help: &str) -> Result<IntGauge, MetricError> {
    let metric = IntGauge::new(name, help)?;
    registry.register(Box::new(metric.clone()))?;
    Ok(metric)
}

pub(super) fn counters(
    registry: &Registry,
    name: &str,
    help: &str,
    label: &str,
) -> Result<IntCounterVec, MetricError> {
    let metric = IntCounterVec::new(Opts::new(name, help), &[label])?;
    registry.register(Box::new(metric.clone()))?;
    Ok(metric)
}

pub(super) fn gauges(
    registry: &Registry,
    name: &str,
    help: &str,
    label: &str,
) -> Result<IntGaugeVec, MetricError> {
    let metric = IntGaugeVec::new(Opts::new(name, help), &[label])?;
    registry.register(Box::new(metric.clone()))?;
    Ok(metric)
}

fn histogram(
    registry: &Registry,
    name: &str,
    help: &str,
    bounds: &[f64],
) -> Result<Histogram, MetricError> {
    let metric = Histogram::with_opts(HistogramOpts::new(name, help).buckets(bounds.to_vec()))?;
    registry.register(Box::new(metric.clone()))?;
    Ok(metric)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_has_both_registries_and_no_eof_marker() {
        let metrics = Metrics::new().unwrap();
        metrics.blocks_final.inc_by(3);
        metrics.observe_release(-7_000);
        metrics.count_drops("event", 2);
        metrics.count_refusal("stranger");
        metrics.set_faults("lead_twice", 4);
        metrics.count_task(TaskOutcome::Completed, 2_500, 40);
        let mut other = prometheus_client::registry::Registry::default();
        let peers: prometheus_client::metrics::counter::Counter = Default::default();
        other.register("libp2p_dials", "Dials", peers.clone());
        peers.inc();
        let text = metrics.encode(Some(&other)).unwrap();
        for line in [
            "mesh30k_ledger_blocks_final_total 3",
            "mesh30k_arrival_release_error_seconds_bucket{le=\"0.005\"} 0",
            "mesh30k_arrival_release_error_seconds_bucket{le=\"0.01\"} 1",
            "mesh30k_queue_dropped_total{queue=\"event\"} 2",
            "mesh30k_arrival_refused_total{reason=\"stranger\"} 1",
            "mesh30k_arrival_faults{kind=\"lead_twice\"} 4",
            "mesh30k_task_runs_total{outcome=\"completed\"} 1",
            "mesh30k_task_energy_joules_total 0.04",
            "# HELP libp2p_dials_total Dials.",
            "# TYPE libp2p_dials_total counter",
            "libp2p_dials_total 1",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} not in\n{text}");
        }
        assert!(!text.contains("# EOF"));
        let own = text.find("mesh30k_").unwrap();
        assert!(own < text.find("libp2p_").unwrap());
    }

    #[test]
    fn metric_names_and_help_follow_convention() {
        let metrics = Metrics::new().unwrap();
        metrics.count_drops("event", 0);
        metrics.set_leads("lead", 2);
        metrics.count_task(TaskOutcome::Refused, 0, 0);
        for family in metrics.registry.gather() {
            let parts: Vec<_> = family.name().split('_').collect();
            assert!(
                parts.first() == Some(&"mesh30k") && parts.len() >= 3,
                "{}",
                family.name()
            );
            assert!(family.help().ends_with('.'), "{}", family.name());
        }
    }
}
