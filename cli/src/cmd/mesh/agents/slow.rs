//! `mesh30k mesh slow`: lists the slowest agents, with their queues and bottlenecks.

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
        "work",
        "running",
        "queued",
        "impedance",
        "bottleneck",
        "tasks",
    ];
    let rows = agents.iter().map(|row| cells(session, row));
    out.table(&headings, &[0, 4, 5, 6], rows.collect());

    out.line(if agents.iter().any(|row| row.is_routed_around) {
        "Tasks are automatically routed around slow agents until they recover."
    } else if agents.iter().any(|row| row.load.is_full()) {
        "Tasks are routed around full hosts if another has room. More may wait on their requesters."
    } else {
        "No agent is too slow for tasks. Slow agents are routed around automatically."
    });
    Ok(out)
}

fn cells(session: &Session, row: &SlowRow) -> Vec<String> {
    let cause = match row.bottleneck {
        Bottleneck::Network => "network",
        Bottleneck::Processing => "processing",
        Bottleneck::Queue => "queue",
        Bottleneck::NetworkSpread => "network jitter",
        Bottleneck::ProcessingSpread => "processing jitter",
    };
    let tasks = if row.is_routed_around {
        "routed around"
    } else if row.load.is_full() {
        "must wait"
    } else {
        "eligible"
    };

    vec![
        row.agent.to_string(),
        row.cluster.to_string(),
        session.node_label(row.host),
        row.name
            .map_or_else(|| "jobs".to_owned(), |name| name.to_string()),
        row.load.running.to_string(),
        row.load.queued.to_string(),
        millis(row.z_us),
        format!("{cause}, {}", millis(row.bottleneck_us)),
        tasks.to_owned(),
    ]
}
