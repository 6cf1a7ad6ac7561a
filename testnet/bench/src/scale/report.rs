//! The results of the scale benchmark.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use serde::Serialize;

use super::plot::{self, Series};
use super::surge::SurgeReport;
use super::tally::Served;

/// The role of a real node, in the order of the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Role {
    Validator,
    Hub,
    Ordinary,
}

const ROLES: [(Role, &str); 3] = [
    (Role::Validator, "validator"),
    (Role::Hub, "hub"),
    (Role::Ordinary, "ordinary node"),
];

/// The resource use of one real node.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Cost {
    pub(super) role: Role,
    pub(super) connections: usize,
    /// TCP payload, sent plus received, in GB per 30 days.
    pub(super) payload_gb_per_month: f64,
    /// The same with IP and TCP headers.
    pub(super) traffic_gb_per_month: f64,
    /// CPU use as a percentage of one core.
    pub(super) cpu_percent: f64,
    pub(super) rss_mib: f64,
    /// Resident memory without the program's code, which is several times larger in a development
    /// build.
    pub(super) heap_mib: f64,
}

/// A column of the table, and one plot.
struct Metric {
    file: &'static str,
    title: &'static str,
    of: fn(&Cost) -> f64,
}

const METRICS: [Metric; 6] = [
    Metric {
        file: "connections",
        title: "Connections",
        of: |cost| cost.connections as f64,
    },
    Metric {
        file: "payload",
        title: "Payload (GB/month)",
        of: |cost| cost.payload_gb_per_month,
    },
    Metric {
        file: "traffic",
        title: "With headers (GB/month)",
        of: |cost| cost.traffic_gb_per_month,
    },
    Metric {
        file: "cpu",
        title: "CPU (% of a core)",
        of: |cost| cost.cpu_percent,
    },
    Metric {
        file: "memory",
        title: "Memory (MiB)",
        of: |cost| cost.rss_mib,
    },
    Metric {
        file: "heap",
        title: "Without code (MiB)",
        of: |cost| cost.heap_mib,
    },
];

/// The results for one network size.
#[derive(Clone, Debug, Serialize)]
pub(super) struct SizeReport {
    /// Number of nodes on the ledger.
    pub(super) nodes: u32,
    pub(super) sectors: usize,
    pub(super) costs: Vec<Cost>,
    /// The generated load during the measurement.
    pub(super) served: Served,
    /// Median time of an ordinary node's first placement query.
    pub(super) first_placement_ms: f64,
    /// Median time of the queries that follow it.
    pub(super) repeated_placement_ms: f64,
    /// Time from killing an ordinary node's first hub until a payment through that node is final
    /// there.
    pub(super) hub_failover_s: Option<f64>,
    /// The phases of `--surge`.
    pub(super) surges: Vec<SurgeReport>,
}

impl SizeReport {
    /// Returns the highest value among the nodes of a role.
    fn highest(&self, role: Role, metric: &Metric) -> f64 {
        self.costs
            .iter()
            .filter(|cost| cost.role == role)
            .map(metric.of)
            .fold(0.0, f64::max)
    }
}

/// The results for all network sizes.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ScaleReport {
    pub(super) sizes: Vec<SizeReport>,
}

impl ScaleReport {
    /// Returns two Markdown tables: the costs of the busiest node of each role, and the times at an
    /// ordinary node. A third one follows after a surge.
    pub fn lines(&self) -> Vec<String> {
        let titles = METRICS.map(|metric| metric.title).join(" | ");
        let mut lines = vec![
            format!("| Role | Nodes | {titles} |"),
            format!("|---|{}", "---:|".repeat(METRICS.len() + 1)),
        ];
        for (role, name) in ROLES {
            lines.extend(self.sizes.iter().map(|size| {
                let values = METRICS.map(|metric| format!("{:.2}", size.highest(role, &metric)));
                format!("| {name} | {} | {} |", size.nodes, values.join(" | "))
            }));
        }

        let titles =
            "| Nodes | First placement (ms) | Repeated placement (ms) | Hub failover (s) |";
        lines.extend(["", titles, "|---:|---:|---:|---:|"].map(str::to_owned));
        lines.extend(self.sizes.iter().map(|size| {
            let failover = size
                .hub_failover_s
                .map_or_else(|| "-".to_owned(), |seconds| format!("{seconds:.1}"));
            let first = size.first_placement_ms;
            let repeated = size.repeated_placement_ms;
            format!(
                "| {} | {first:.1} | {repeated:.1} | {failover} |",
                size.nodes
            )
        }));

        if self.sizes.iter().any(|size| !size.surges.is_empty()) {
            lines.extend([""].into_iter().chain(SurgeReport::HEAD).map(str::to_owned));
            lines.extend(
                self.sizes
                    .iter()
                    .flat_map(|size| size.surges.iter().map(|surge| surge.row(size.nodes))),
            );
        }
        lines
    }

    /// Writes the results as JSON, and one plot per metric, to `dir`.
    pub(super) fn write(&self, dir: &Path) -> Result<()> {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let write = |name: &str, text: String| {
            fs::write(dir.join(name), text)
                .with_context(|| format!("cannot write {name} to {}", dir.display()))
        };

        write("scale.json", serde_json::to_string_pretty(self)?)?;
        for metric in &METRICS {
            let series =
                ROLES.map(|(role, name)| self.series(name, |size| size.highest(role, metric)));
            write(
                &format!("scale-{}.svg", metric.file),
                plot::draw(metric.title, &series),
            )?;
        }

        let first = self.series("first", |size| size.first_placement_ms);
        let repeated = self.series("repeated", |size| size.repeated_placement_ms);
        write(
            "scale-placement.svg",
            plot::draw("Placement query (ms)", &[first, repeated]),
        )
    }

    fn series(&self, name: &'static str, of: impl Fn(&SizeReport) -> f64) -> Series {
        Series {
            name,
            points: self
                .sizes
                .iter()
                .map(|size| (f64::from(size.nodes), of(size)))
                .collect(),
        }
    }
}
