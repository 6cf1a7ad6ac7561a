//! `mesh30k event dispatch`: runs a task on the best matching agent.

use anyhow::Result;
use clap::Args;
use mesh30k_api::mesh::FoundRow;
use mesh30k_client::operations;
use mesh30k_client::tasks::{TaskOrder, TaskResult};
use mesh30k_ledger::types::Uftns;
use serde::Serialize;

use crate::cmd::mesh::AgentFilter;
use crate::cmd::task;
use crate::output::{json, line, percent};
use crate::session::Session;

/// Arguments of `mesh30k event dispatch`.
#[derive(Args)]
pub(crate) struct Dispatch {
    #[command(flatten)]
    what: task::TaskInput,
    #[command(flatten)]
    wanted: AgentFilter,
    /// Maximum payment to the worker, in FTNS.
    #[arg(long, default_value = "1")]
    amount: Uftns,
    /// FTNS to reserve for the carbon charge, premium and royalty [default: the node's recommendation]
    #[arg(long)]
    reserve: Option<Uftns>,
    /// Key that signs and pays.
    #[arg(long)]
    key: String,
}

/// The `--json` output.
#[derive(Serialize)]
struct Output {
    best: FoundRow,
    result: TaskResult,
}

impl Dispatch {
    pub(super) fn run(self, session: &Session) -> Result<()> {
        let order = TaskOrder {
            amount_per_part: self.amount,
            reserve_per_part: self.reserve,
            ..task::read_order(session, &self.what, 1)?
        };
        let quiet = session.wants_json();
        let wallet = session.wallet(&self.key)?;
        let on_progress = |progress| task::print_progress(quiet, progress);
        let (best, result) = operations::delegate(&wallet, &self.wanted.order(), order, &on_progress)?;
        if quiet {
            return json(&Output { best, result });
        }
        line(format!(
            "best agent: {} of class {} on node {}, score {}, impedance {} ms, reliability {}",
            best.agent,
            best.class,
            best.host,
            best.score,
            best.z_us / 1_000,
            percent(best.reliability_ppm)
        ));
        task::print(session, &self.what.module, &result)
    }
}
