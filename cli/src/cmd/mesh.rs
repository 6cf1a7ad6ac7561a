//! `mesh30k mesh`: inspects and operates the mesh as a whole.

mod agents;
mod breaker;
mod conflict;
pub(crate) mod member;
mod nodes;
mod report;
pub(crate) mod say;

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::freezes::FreezeRow;
use mesh30k_api::mesh::MeshTree;
use mesh30k_api::routes;
use mesh30k_ledger::types::{Scope, SectorId, TimeMs};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::{from_now, or_dash};

use crate::render::Output;
use crate::session::Session;

/// List nodes and agents, remove members, and review SLOs and faults.
#[derive(Subcommand)]
pub(crate) enum Mesh {
    /// List the machines (nodes) with their version, and whether they are online and reachable.
    #[command(after_help = "Example: mesh30k mesh nodes")]
    Nodes,
    /// List and remove the members of a private mesh.
    #[command(subcommand)]
    Member(member::Member),
    /// List the agents of all nodes, or search their names and descriptions.
    #[command(after_help = "Examples:\n  mesh30k mesh agents scanned invoices\n  \
                            mesh30k mesh agents --sector 0 --class E --limit 10")]
    Agents(agents::Agents),
    /// Find the best agents by capability, class, region or score.
    #[command(after_help = "Example: mesh30k mesh find --capability compute -n 50 --max-score 500")]
    Find(agents::Find),
    /// List the slowest agents, their bottlenecks, and whether tasks avoid them.
    #[command(after_help = "Example: mesh30k mesh slow --sector 0")]
    Slow(agents::Slow),
    /// Show agent counts, scores and delays.
    #[command(after_help = "Example: mesh30k mesh statistics --by sector")]
    Statistics {
        /// Level at which to group the statistics.
        #[arg(long, value_enum, default_value_t = agents::By::Mesh)]
        by: agents::By,
    },
    /// Show the impedance of an agent or a sector over time.
    #[command(after_help = "Example: mesh30k mesh history --agent 17 --last 7d")]
    History(agents::History),
    /// Show the topology: sectors, coordinators, clusters and cluster leads.
    #[command(after_help = "Example: mesh30k mesh tree")]
    Tree {
        /// Show only this sector.
        #[arg(long)]
        sector: Option<SectorId>,
    },
    /// Report service-level indicators (SLIs) against their SLOs.
    Report(report::Report),
    /// Translate an English sentence into a command and run it.
    Say(say::Say),
    /// Manage circuit breakers and show the operating mode.
    #[command(subcommand)]
    Breaker(breaker::Breaker),
    /// Review and resolve conflicts (wrong answers) and quarantines.
    #[command(subcommand)]
    Conflict(conflict::Conflict),
}

impl Mesh {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::Nodes => nodes::run(session),
            Self::Tree { sector } => tree(session, sector),
            Self::Member(command) => command.run(session),
            Self::Agents(command) => command.run(session),
            Self::Find(command) => command.run(session),
            Self::Slow(command) => command.run(session),
            Self::Statistics { by } => agents::statistics(session, by),
            Self::History(command) => command.run(session),
            Self::Report(command) => command.run(session),
            Self::Say(command) => command.run(session),
            Self::Breaker(command) => command.run(session),
            Self::Conflict(command) => command.run(session),
        }
    }
}

/// Formats a freeze with its scope, end time and reason.
fn frozen_line(row: &FreezeRow) -> String {
    let FreezeRow {
        scope,
        by,
        reason,
        until,
        recorded,
        unrecordable,
    } = row;
    let ends = from_now(TimeMs(wall_ms()), *until);
    let noted = if *recorded {
        ""
    } else if *unrecordable {
        " (not on the ledger; repeat the freeze to record it)"
    } else {
        " (not on the ledger yet)"
    };
    format!("FROZEN: {scope} until {until}, {ends}, by {by}: {reason}{noted}")
}

/// Returns a "FROZEN" label if `scope` is frozen, and otherwise an empty string.
fn mark(tree: &MeshTree, scope: Scope) -> String {
    let frozen = tree.freezes.iter().find(|freeze| freeze.scope == scope);
    frozen
        .map(|freeze| format!(", FROZEN until {}", freeze.until))
        .unwrap_or_default()
}

fn tree(session: &Session, only: Option<SectorId>) -> Result<Output> {
    let mut tree = session.client()?.call(routes::MESH_TREE)?;
    if let Some(sector) = only {
        tree.sectors.retain(|row| row.sector == sector);
        anyhow::ensure!(
            !tree.sectors.is_empty(),
            "there is no sector {sector}; `mesh30k mesh tree` shows all"
        );
    }

    let mut out = Output::new(&tree);
    let elsewhere = tree
        .freezes
        .iter()
        .filter(|freeze| matches!(freeze.scope, Scope::Global | Scope::Agent(_)));
    for freeze in elsewhere {
        out.line(frozen_line(freeze));
    }

    for sector in &tree.sectors {
        let voters: Vec<String> = sector.voters.iter().map(ToString::to_string).collect();
        out.line(format!(
            "sector {}  coordinator node {} (term {}), voters {}, {} of {} agents active{}",
            sector.sector,
            or_dash(sector.coordinator),
            sector.term,
            voters.join(" "),
            sector.active,
            sector.agents,
            mark(&tree, Scope::Sector(sector.sector))
        ));

        for (index, cluster) in sector.clusters.iter().enumerate() {
            let branch = if index + 1 == sector.clusters.len() {
                "└"
            } else {
                "├"
            };
            out.line(format!(
                "  {branch} cluster {:<6} lead node {:<4} deputy {:<4} {:>3} agents{}",
                cluster.cluster.to_string(),
                or_dash(cluster.lead),
                or_dash(cluster.deputy),
                cluster.agents,
                mark(&tree, Scope::Cluster(cluster.cluster))
            ));
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freezes_show_readable_end_time() {
        let scope = Scope::Sector(SectorId(1));
        let until = TimeMs(1_797_726_330_794);
        let by = mesh30k_ledger::features::freeze::Freezer::Operators;
        let freeze = FreezeRow {
            scope,
            by,
            reason: "drill".into(),
            until,
            recorded: false,
            unrecordable: false,
        };
        let said = frozen_line(&freeze);
        assert!(
            said.starts_with("FROZEN: sector:1 until 2026-12-20 00:25:30 UTC, "),
            "{said}"
        );
        assert!(
            said.ends_with("by operators: drill (not on the ledger yet)"),
            "{said}"
        );
        let tree = MeshTree {
            freezes: vec![freeze],
            ..MeshTree::default()
        };
        assert_eq!(mark(&tree, scope), ", FROZEN until 2026-12-20 00:25:30 UTC");
        assert_eq!(mark(&tree, Scope::Sector(SectorId(0))), "");
    }
}
