//! `mesh30k mesh slow`: lists the slowest agents and their bottlenecks.

use anyhow::Result;
use clap::Args;
use mesh30k_api::mesh::SlowRow;
use mesh30k_ledger::types::{AgentId, ClusterId, SectorId};
use mesh30k_membership_core::impedance::Bottleneck;
use mesh30k_terminal::millis;

use crate::output::{json, line, table};
use crate::session::Session;

#[derive(Args)]
pub(crate) struct Slow {
    /// Show only this sector.
    #[arg(long)]
    sector: Option<SectorId>,
    /// Show only this cluster, such as 3-2.
    #[arg(long)]
    cluster: Option<ClusterId>,
    /// Show only this agent.
    #[arg(long)]
    agent: Option<AgentId>,
    /// Maximum number of rows.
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
            line("No working machine agents match; `mesh30k mesh agents` lists agents in any state.");
            return Ok(());
        }
        let headings = ["agent", "cluster", "node", "impedance", "bottleneck", "cause", "tasks"];
        table(&headings, &[0, 2, 3, 4], agents.iter().map(cells).collect());
        line(if agents.iter().any(|row| row.is_routed_around) {
            "Tasks are automatically routed around slow agents until they recover."
        } else {
            "No agent is too slow for tasks. Slow agents are routed around automatically."
        });
        Ok(())
    }
}

fn cells(row: &SlowRow) -> Vec<String> {
    let cause = match row.bottleneck {
        Bottleneck::Network => "network".to_owned(),
        Bottleneck::Processing => "processing".to_owned(),
        Bottleneck::Queue => format!("queue of {}", row.queue_depth),
        Bottleneck::NetworkSpread => "network jitter".to_owned(),
        Bottleneck::ProcessingSpread => "processing jitter".to_owned(),
    };
    let tasks = if row.is_routed_around { "routed around" } else { "eligible" };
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
