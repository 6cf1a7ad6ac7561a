//! The demo step that shows each node's ledger height and memory use.

use anyhow::Result;
use mesh30k_api::routes;
use mesh30k_api::status::Status;
use mesh30k_terminal::grouped;

use super::DemoContext;
use crate::launcher::Fleet;

/// The state of the network at the end of the demo.
#[derive(Clone, Debug, Default)]
pub struct Closing {
    /// Highest final block height reported by any node.
    pub final_height: u64,
    /// Largest peak resident set size among the nodes, in KiB.
    pub peak_rss_kib_max: Option<u64>,
    /// The name and reason for each node whose ledger has halted.
    pub halted: Vec<String>,
}

impl Closing {
    /// Returns the checks that failed.
    pub fn failures(&self) -> Vec<String> {
        self.halted.clone()
    }
}

/// Fetches and prints the status of every node.
pub fn run(stage: &DemoContext<'_>, fleet: &Fleet) -> Result<Closing> {
    let statuses: Vec<Status> = stage.ask_all(&routes::STATUS)?;
    let peaks = fleet.peak_rss_kib();
    let halted = statuses.iter().zip(&stage.layout.nodes);
    let closing = Closing {
        final_height: statuses
            .iter()
            .map(|status| status.final_height.0)
            .max()
            .unwrap_or(0),
        peak_rss_kib_max: peaks.iter().copied().flatten().max(),
        halted: halted
            .filter_map(|(status, node)| {
                status
                    .halted
                    .as_ref()
                    .map(|reason| format!("{}: {reason}", node.name))
            })
            .collect(),
    };

    let rows =
        statuses
            .iter()
            .zip(&stage.layout.nodes)
            .zip(&peaks)
            .map(|((status, node), peak)| {
                vec![
                    node.name.clone(),
                    status.role.clone(),
                    node.region.to_string(),
                    status.hosted_agents.to_string(),
                    status.peers.to_string(),
                    grouped(status.final_height.0),
                    peak.map_or_else(|| "-".to_owned(), mebibytes),
                ]
            });
    let headings = [
        "node",
        "role",
        "region",
        "agents",
        "peers",
        "final block",
        "peak memory",
    ];
    stage
        .details
        .table(&headings, &[3, 4, 5, 6], rows.collect());

    stage.console.text(&format!(
        "The ledger has {} final blocks. The largest node needed {} of memory.",
        grouped(closing.final_height),
        closing
            .peak_rss_kib_max
            .map_or_else(|| "an unknown amount".to_owned(), mebibytes)
    ));
    Ok(closing)
}

fn mebibytes(kib: u64) -> String {
    format!("{}.{} MiB", kib / 1_024, kib % 1_024 * 10 / 1_024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_memory_with_one_decimal() {
        assert_eq!(
            [mebibytes(49_152), mebibytes(17_920), mebibytes(1_023)],
            ["48.0 MiB", "17.5 MiB", "0.9 MiB"]
        );
    }

    #[test]
    fn halted_ledger_fails_step() {
        let closing = Closing {
            halted: vec!["node-2: divergence".into()],
            ..Closing::default()
        };
        assert_eq!(closing.failures().len(), 1);
    }
}
