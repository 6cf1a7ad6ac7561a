//! `mesh30k mesh slow`.

use anyhow::Result;
use clap::Args;
use mesh30k_api::mesh::SlowRow;
use mesh30k_core::registry::Bottleneck;
use mesh30k_ledger::types::{AgentId, ClusterId, SectorId};
use mesh30k_terminal::millis;

use crate::output::{json, line, table};
use crate::session::Session;

#[derive(Args)]
pub(crate) struct Slow {
    /// Only this sector.
    #[arg(long)]
    sector: Option<SectorId>,
    /// Only this cluster, such as 3-2.
    #[arg(long)]
    cluster: Option<ClusterId>,
    /// Only this one.
    #[arg(long)]
    agent: Option<AgentId>,
    /// Rows at most.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    limit: u16,
}

impl Slow {
    pub(super) fn run(self, session: &Session) -> Result<()> {
        let mut path = format!("/v1/mesh/slow?limit={}", self.limit);
        path.extend(self.sector.map(|sector| format!("&sector={sector}")));
        path.extend(self.cluster.map(|cluster| format!("&cluster={cluster}")));
        path.extend(self.agent.map(|agent| format!("&agent={agent}")));
        let agents: Vec<SlowRow> = session.client()?.get(&path)?;
        if session.wants_json() {
            return json(&agents);
        }
        if agents.is_empty() {
            line("No machine works there; `mesh30k mesh agents` shows all in any state.");
            return Ok(());
        }
        let headings = ["agent", "cluster", "node", "needs", "of that", "goes to", "tasks"];
        table(&headings, &[0, 2, 3, 4], agents.iter().map(cells).collect());
        line(if agents.iter().any(|row| row.is_routed_around) {
            "Who is too slow is routed around without an order, until it is quick again."
        } else {
            "None is too slow for tasks; who becomes so is routed around without an order."
        });
        Ok(())
    }
}

fn cells(row: &SlowRow) -> Vec<String> {
    let cause = match row.bottleneck {
        Bottleneck::Network => "the network".to_owned(),
        Bottleneck::Processing => "its own work".to_owned(),
        Bottleneck::Queue => format!("a queue of {}", row.queue_depth),
        Bottleneck::NetworkSpread => "network jitter".to_owned(),
        Bottleneck::ProcessingSpread => "unsteady work".to_owned(),
    };
    let tasks = if row.is_routed_around { "routed around" } else { "gets them" };
    vec![
        row.agent.to_string(),
        row.cluster.to_string(),
        row.host.to_string(),
        millis(row.z_us),
        millis(row.bottleneck_us),
        cause,
        tasks.to_owned(),
    ]
}
