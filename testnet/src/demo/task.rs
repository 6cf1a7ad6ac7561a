//! The demo step that runs the [grid task](grid_task) on other nodes and pays for it from Bob's account.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use mesh30k_api::tasks::Bill;
use mesh30k_ledger::types::{CarbonMass, NodeId, Uftns};
use mesh30k_terminal::{count, grouped};
use serde::Serialize;

use super::DemoContext;
use super::grid_task::{self, GridTotals, INPUT_FILE, MERGE_ARGUMENTS, MODULE_FILE};
use super::liar::{self, Liar};
use super::requester::{Requester, TIMEOUT};
use crate::bonds;

/// File name of the results of all parts, in the testnet's directory.
const PARTIAL_FILE: &str = "partial.csv";

/// The cost and correctness of the task.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TaskRun {
    pub parts: u64,
    /// Number of parts that ran on other nodes and were paid. On a testnet of one node, all parts
    /// are free.
    pub paid_parts: u64,
    /// Number of payments whose ledger receipt was verified offline against the genesis.
    pub receipts_verified: u64,
    /// The nodes that ran the parts.
    pub hosts: BTreeSet<NodeId>,
    /// Total price, in uFTNS.
    pub price_uftns: u64,
    /// Estimated energy, in millijoules.
    pub energy_mj: u64,
    /// Estimated emissions, in micrograms of CO2e.
    pub carbon_ug: u64,
    /// True if the merged result matches an independent computation.
    pub is_correct: bool,
    /// The host that was made to lie. Null if the testnet cannot spare one, such as with fewer than
    /// three nodes.
    pub liar: Option<Liar>,
}

impl TaskRun {
    /// Returns the checks that failed.
    pub fn failures(&self) -> Vec<String> {
        let mut failures = self.liar.as_ref().map(Liar::failures).unwrap_or_default();
        if let Some(liar) = self
            .liar
            .as_ref()
            .filter(|liar| self.hosts.contains(&liar.host))
        {
            failures.push(format!("node {} ran a part after it had lied", liar.host));
        }
        if self.receipts_verified < self.paid_parts {
            failures.push(format!(
                "only {} of {} receipts were verified",
                self.receipts_verified, self.paid_parts
            ));
        }
        if !self.is_correct {
            failures.push("the merged result differs from an independent computation".to_owned());
        }
        failures
    }
}

/// Bonds the hosts, catches a liar, runs the task and prints the result.
pub fn run(stage: &DemoContext<'_>) -> Result<TaskRun> {
    let csv = grid_task::input()?;
    grid_task::save(&stage.layout.dir, &csv)?;

    bonds::bond_hosts(stage.layout)?;
    let requester = Requester::open(stage.layout)?;
    let liar = liar::catch(stage, &requester)?;

    let map_arguments = grid_task::map_arguments(stage.layout.size.nodes);
    let (status, partial) = requester.run(&format!(
        "{MODULE_FILE} {TIMEOUT} --input {INPUT_FILE} {map_arguments}"
    ))?;
    fs::write(stage.layout.dir.join(PARTIAL_FILE), partial)
        .with_context(|| format!("cannot write {PARTIAL_FILE}"))?;
    let (_, merged) = requester.run(&format!(
        "{MODULE_FILE} {TIMEOUT} --input {PARTIAL_FILE} {MERGE_ARGUMENTS}"
    ))?;
    let totals = grid_task::parse_output(&merged)?;

    let runs: Vec<_> = requester
        .client
        .task_parts(&status.id)?
        .into_iter()
        .filter_map(|row| row.result?.run)
        .collect();
    let mut receipts_verified = 0;
    for payment in runs.iter().filter_map(|run| run.payment) {
        let receipt = requester.client.receipt(&payment)?;
        receipts_verified +=
            u64::from(receipt.id() == payment && receipt.verify(&stage.layout.genesis).is_ok());
    }

    let run = TaskRun {
        parts: status.parts.into(),
        paid_parts: status.bill.paid_parts.into(),
        receipts_verified,
        hosts: runs.iter().map(|run| run.host).collect(),
        price_uftns: status.bill.cost_uftns.0,
        energy_mj: status.bill.energy_mj,
        carbon_ug: status.bill.carbon_ug,
        is_correct: totals == grid_task::reference(&csv)?,
        liar,
    };
    show(stage, &run, &totals, &status.bill);
    Ok(run)
}

fn show(stage: &DemoContext<'_>, run: &TaskRun, totals: &GridTotals, bill: &Bill) {
    let console = stage.console;
    console.text(&format!(
        "Bob ran {MODULE_FILE}, an ordinary C program compiled for WASI, to add up the wind energy \
         of six US power grids from January to August 2022. It ran in {} parts on {}.",
        run.parts,
        count(run.hosts.len(), "node")
    ));

    let command = grid_task::command("mesh30k", Path::new(""), stage.layout.size.nodes);
    for line in &command {
        stage.details.line(&format!("    {line}"));
    }
    let rows = totals.iter().map(|(grid, total)| {
        vec![
            grid.clone(),
            grouped(total.hours),
            format!("{:.2}", total.wind_kwh as f64 / 1e9),
        ]
    });
    stage
        .details
        .table(&["grid", "hours", "wind, TWh"], &[1, 2], rows.collect());

    console.text(&format!(
        "The result {} an independent computation. Bob paid {} for {} parts, after his node had \
         run {} of them again.",
        if run.is_correct {
            "matches"
        } else {
            "DIFFERS from"
        },
        Uftns(run.price_uftns),
        run.paid_parts,
        bill.verified_parts,
    ));
    stage.details.text(&format!(
        "Fees were {}. All runs together used an estimated {} mJ and emitted {} CO2e (from fuel, \
         uncertain by a factor of about 3). {} ledger receipts were verified offline.",
        bill.fees_uftns,
        grouped(run.energy_mj),
        CarbonMass(run.carbon_ug),
        run.receipts_verified
    ));
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::Hash;

    use super::*;

    #[test]
    fn missing_receipt_wrong_result_or_reused_liar_fails_step() {
        let liar = Some(Liar {
            host: NodeId(8),
            task: Hash::ZERO,
            is_caught: true,
            paid_uftns: 0,
        });
        let good = TaskRun {
            receipts_verified: 9,
            paid_parts: 9,
            is_correct: true,
            liar,
            ..TaskRun::default()
        };
        assert!(good.failures().is_empty());
        let bad = TaskRun {
            receipts_verified: 8,
            is_correct: false,
            hosts: BTreeSet::from([NodeId(8)]),
            ..good
        };
        assert_eq!(bad.failures().len(), 3);
    }
}
