//! `mesh30k mesh nodes`: lists nodes with their reachability and version.

use anyhow::Result;
use mesh30k_terminal::or_dash;

use crate::render::Output;
use crate::session::Session;

pub(super) fn run(session: &Session) -> Result<Output> {
    let nodes = session.client()?.nodes()?;
    let mut out = Output::new(&nodes);
    let rows = nodes.iter().map(|row| {
        vec![
            session.node_label(row.node),
            row.reach().to_owned(),
            or_dash(row.version.as_ref()),
            row.region.to_string(),
            or_dash(row.sector),
            row.agents.to_string(),
        ]
    });
    let right: &[usize] = if session.members().is_empty() {
        &[0, 4, 5]
    } else {
        &[4, 5]
    };
    out.table(
        &["node", "reached", "version", "region", "sector", "agents"],
        right,
        rows.collect(),
    );
    Ok(out)
}
