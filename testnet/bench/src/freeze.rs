//! Simulated propagation of a freeze through a public network. `mesh30k_sim::run_freeze` has the
//! model.

use anyhow::Result;
use clap::Args;
use mesh30k_sim::{FreezeConfig, FreezeReport, run_freeze};
use serde::Serialize;

/// Arguments of the freeze benchmark.
#[derive(Args, Debug)]
pub struct FreezeArgs {
    /// Number of ordinary nodes, up to 1,000,000.
    #[arg(long, default_value_t = 30_000)]
    nodes: u32,
    /// Number of freezes in each case, each with another topology and origin.
    #[arg(long, default_value_t = 21, value_parser = clap::value_parser!(u64).range(1..=1_000))]
    runs: u64,
}

/// The freezes of one case.
#[derive(Debug, Serialize)]
pub struct FreezeCase {
    is_withheld: bool,
    ordinary_nodes_forward: bool,
    /// Sorted by the fraction of nodes reached within one second, worst first.
    runs: Vec<FreezeReport>,
}

impl FreezeArgs {
    /// Simulates freezes with and without withholding hubs, and with and without forwarding by
    /// ordinary nodes.
    pub fn run(&self) -> Result<Vec<FreezeCase>> {
        let case = |(is_withheld, ordinary_nodes_forward)| {
            let run = |seed| {
                run_freeze(&FreezeConfig {
                    seed,
                    nodes: self.nodes,
                    is_withheld,
                    ordinary_nodes_forward,
                })
            };
            let mut runs = (1..=self.runs).map(run).collect::<Result<Vec<_>, _>>()?;
            runs.sort_by(|a, b| a.within_1s.total_cmp(&b.within_1s));
            Ok(FreezeCase {
                is_withheld,
                ordinary_nodes_forward,
                runs,
            })
        };

        [(false, true), (true, true), (false, false), (true, false)]
            .into_iter()
            .map(case)
            .collect()
    }
}

impl FreezeCase {
    /// Describes the median run and the worst run in one line.
    pub fn line(&self) -> String {
        let hubs = if self.is_withheld {
            "a third of the hubs withhold"
        } else {
            "all hubs are honest"
        };
        let senders = if self.ordinary_nodes_forward {
            "all nodes forward"
        } else {
            "only the backbone forwards"
        };

        let describe = |index: usize| {
            let Some(run) = self.runs.get(index) else {
                return String::new();
            };
            let p99 = run
                .p99_us
                .map_or_else(|| "never".to_owned(), |us| format!("{} ms", us / 1_000));
            format!("{:.2} % within 1 s (p99: {p99})", run.within_1s * 100.0)
        };

        format!(
            "{hubs}, {senders}: median run {}, worst run {}",
            describe(self.runs.len() / 2),
            describe(0)
        )
    }
}
