//! `mesh30k mesh slow`: lists the slowest agents and their bottlenecks.

use anyhow::Result;
use mesh30k_api::mesh::SlowRow;
use mesh30k_api::report::SlowParams;
use mesh30k_api::routes;
use mesh30k_membership_core::impedance::Bottleneck;
use mesh30k_terminal::millis;

use crate::render::Output;
use crate::session::Session;

pub(super) fn run(session: &Session, query: &SlowParams) -> Result<Output> {
    let agents = session.client()?.call(routes::SLOW_AGENTS.query(query))?;
    let mut out = Output::new(&agents);
    if agents.is_empty() {
        out.line(
            "No working machine agents match; `mesh30k mesh agents` lists agents in any state.",
        );
        return Ok(out);
    }
    let headings = [
        "agent",
        "cluster",
        "node",
        "impedance",
        "bottleneck",
        "cause",
        "tasks",
    ];
    out.table(&headings, &[0, 2, 3, 4], agents.iter().map(cells).collect());
    out.line(if agents.iter().any(|row| row.is_routed_around) {
        "Tasks are automatically routed around slow agents until they recover."
    } else {
        "No agent is too slow for tasks. Slow agents are routed around automatically."
    });
    Ok(out)
}

fn cells(row: &SlowRow) -> Vec<String> {
    let cause = match row.bottleneck {
        Bottleneck::Network => "network".to_owned(),
        Bottleneck::Processing => "processing".to_owned(),
        Bottleneck::Queue => format!("queue of {}", row.queue_depth),
        Bottleneck::NetworkSpread => "network jitter".to_owned(),
        Bottleneck::ProcessingSpread => "processing jitter".to_owned(),
    };
    let tasks = if row.is_routed_around {
        "routed around"
    } else {
        "eligible"
    };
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
