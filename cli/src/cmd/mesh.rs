//! `mesh30k mesh`: inspects the topology, nodes and agents.

mod nodes;
mod slow;

use anyhow::Result;
use clap::{Args, Subcommand, ValueEnum};
use mesh30k_api::freezes::FreezeRow;
use mesh30k_api::mesh::{AgentRow, HistoryAnswer, MeshTree, StatisticsRow};
use mesh30k_client::operations::{self, FindRequest};
use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, Region, Scope, SectorId, TimeMs, Uftns};
use mesh30k_membership_core::registry::Extreme;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::millis;

use crate::output::{from_now, json, line, or_dash, table};
use crate::session::Session;
use crate::units::price;

/// Inspect the mesh's topology, nodes and agents.
#[derive(Subcommand)]
pub(crate) enum Mesh {
    /// Show the topology: sectors, coordinators, clusters and cluster leads.
    #[command(after_help = "Example: mesh30k mesh tree")]
    Tree {
        /// Show only this sector.
        #[arg(long)]
        sector: Option<SectorId>,
    },
    /// List nodes with their reachability and version.
    #[command(after_help = "Example: mesh30k mesh nodes")]
    Nodes,
    /// List the slowest agents, their bottlenecks, and whether tasks avoid them.
    #[command(after_help = "Example: mesh30k mesh slow --sector 0 --limit 20")]
    Slow(slow::Slow),
    /// List agents with their state and impedance (network and processing delay).
    #[command(after_help = "Example: mesh30k mesh agents --sector 0 --class E --limit 10")]
    Agents {
        /// Show only this sector.
        #[arg(long)]
        sector: Option<SectorId>,
        /// Show only this cluster, such as 3-2.
        #[arg(long)]
        cluster: Option<ClusterId>,
        /// Show only agents on this node.
        #[arg(long)]
        node: Option<String>,
        /// Show only this agent.
        #[arg(long)]
        agent: Option<AgentId>,
        /// Show only this class, A to F.
        #[arg(long)]
        class: Option<AgentClass>,
        /// Show only this state: active, degraded, offline, quarantined or frozen.
        #[arg(long)]
        state: Option<String>,
        /// Maximum number of rows.
        #[arg(long, default_value_t = 50)]
        limit: usize,
    },
    /// Search the registry for the best matching agents.
    #[command(after_help = "Examples: mesh30k mesh find --capability compute -n 50 --max-score 500\n          \
                            mesh30k mesh find --class D --sort reliability --state any")]
    Find {
        #[command(flatten)]
        wanted: AgentFilter,
        /// Maximum number of agents.
        #[arg(short, long = "limit", value_name = "LIMIT", default_value_t = 10)]
        n: usize,
        /// Match only this state: active, degraded, offline, quarantined, frozen, or any.
        #[arg(long, default_value = "active")]
        state: String,
    },
    /// Show agent counts, scores and delays for the mesh, or by sector or cluster.
    #[command(after_help = "Example: mesh30k mesh statistics --by sector")]
    Statistics {
        /// Level at which to group the statistics.
        #[arg(long, value_enum, default_value_t = By::Mesh)]
        by: By,
    },
    /// Show an agent's or a sector's impedance over the last hour, day or week.
    #[command(after_help = "Examples: mesh30k mesh history --agent 17\n          \
                            mesh30k mesh history --sector 0 --over week")]
    History {
        /// Agent ID. You must query a node that is a Raft voter in the agent's sector.
        #[arg(long, required_unless_present = "sector")]
        agent: Option<AgentId>,
        /// Sector ID. Shows the median impedance of the sector's agents; the `worst` column shows the 95th percentile.
        #[arg(long, conflicts_with = "agent")]
        sector: Option<SectorId>,
        /// Time range; the resolution is one minute for an hour, 30 minutes for a day, and three hours for a week.
        #[arg(long, value_enum, default_value_t = Span::Hour)]
        over: Span,
    },
}

/// The time range of a history.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Span {
    Hour,
    Day,
    Week,
}

/// The level at which statistics are grouped.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum By {
    Mesh,
    Sector,
    Cluster,
}

/// Filters and sort order for an agent search.
#[derive(Args)]
pub(crate) struct AgentFilter {
    /// Match only agents with this capability; repeat to require several.
    #[arg(long, value_name = "NAME")]
    capability: Vec<String>,
    /// Match only this class, A to F.
    #[arg(long)]
    class: Option<AgentClass>,
    /// Maximum impedance (delay) score, from 0 (fastest) to 1000.
    #[arg(long)]
    max_score: Option<u16>,
    /// Match only hosts in this country, such as KE.
    #[arg(long)]
    region: Option<Region>,
    /// Match only this sector.
    #[arg(long)]
    sector: Option<SectorId>,
    /// Match only agents whose declared energy source is not grid power.
    #[arg(long)]
    green: bool,
    /// Sort key: score, impedance, price, reliability or drift.
    #[arg(long, default_value = "score")]
    sort: String,
}

impl AgentFilter {
    /// Builds the search request.
    pub(crate) fn order(&self) -> FindRequest {
        FindRequest {
            capabilities: self.capability.clone(),
            max_score: self.max_score,
            class: self.class,
            region: self.region,
            sector: self.sector,
            green: self.green,
            sort: Some(self.sort.clone()),
            ..FindRequest::default()
        }
    }
}

impl Mesh {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Tree { sector } => tree(session, sector),
            Self::Nodes => nodes::run(session),
            Self::Slow(slow) => slow.run(session),
            Self::Find { wanted, n, state } => {
                find(session, &FindRequest { n: Some(n), state: Some(state), ..wanted.order() })
            }
            Self::Statistics { by } => statistics(session, by),
            Self::History { agent, sector, over } => history(session, agent, sector, over),
            Self::Agents { sector, cluster, node, agent, class, state, limit } => {
                let mut query = format!("/v1/mesh/agents?limit={limit}");
                if let Some(sector) = sector {
                    query.push_str(&format!("&sector={}", sector.0));
                }
                query.extend(cluster.map(|cluster| format!("&cluster={cluster}")));
                query.extend(node.map(|node| session.node(&node)).transpose()?.map(|node| format!("&node={node}")));
                query.extend(agent.map(|agent| format!("&agent={agent}")));
                if let Some(class) = class {
                    query.push_str(&format!("&class={class}"));
                }
                if let Some(state) = state {
                    query.push_str(&format!(
                        "&state={}",
                        state.replace(|letter: char| !letter.is_ascii_alphabetic(), "")
                    ));
                }
                agents(session, &query)
            }
        }
    }
}

fn find(session: &Session, order: &FindRequest) -> Result<()> {
    let rows = operations::find(&session.client()?, order)?;
    if session.wants_json() {
        return json(&rows);
    }
    let rows = rows.iter().map(|row| {
        vec![
            row.agent.to_string(),
            row.class.to_string(),
            row.cluster.to_string(),
            row.host.to_string(),
            row.score.to_string(),
            millis(row.z_us),
            (row.reliability_ppm / 1_000).to_string(),
            price(Uftns(row.price_uftns)),
            row.region.to_string(),
            match row.name.zip(row.capabilities.first()) {
                Some((name, skill)) => format!("{skill} as {}", session.agent_name(name, row.owner)),
                None => row.capabilities.join(","),
            },
        ]
    });
    let headings = ["agent", "class", "cluster", "node", "score", "Z", "reliable ‰", "price", "region", "capabilities"];
    table(&headings, &[0, 3, 4, 5, 6, 7], rows.collect());
    Ok(())
}

fn statistics(session: &Session, by: By) -> Result<()> {
    let by = match by {
        By::Mesh => "mesh",
        By::Sector => "sector",
        By::Cluster => "cluster",
    };
    let rows: Vec<StatisticsRow> = session.client()?.get(&format!("/v1/mesh/statistics?by={by}"))?;
    if session.wants_json() {
        return json(&rows);
    }
    let who = |extreme: Option<Extreme>| or_dash(extreme.map(|extreme| extreme.agent));
    let rows = rows.iter().map(|row| {
        vec![
            row.scope.to_string(),
            row.agents.to_string(),
            row.active.to_string(),
            row.degraded.to_string(),
            row.offline.to_string(),
            row.frozen.to_string(),
            or_dash(row.mean_score),
            delay(row.z_p50_us),
            delay(row.z_p95_us),
            who(row.fastest),
            who(row.slowest),
            who(row.most_reliable),
            who(row.least_reliable),
        ]
    });
    let headings = [
        "scope",
        "agents",
        "active",
        "degraded",
        "offline",
        "frozen",
        "score",
        "Z p50",
        "Z p95",
        "fastest",
        "slowest",
        "most reliable",
        "least reliable",
    ];
    table(&headings, &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12], rows.collect());
    Ok(())
}

fn history(session: &Session, agent: Option<AgentId>, sector: Option<SectorId>, over: Span) -> Result<()> {
    let of = match (agent, sector) {
        (Some(agent), _) => format!("agent={}", agent.0),
        (None, sector) => format!("sector={}", or_dash(sector.map(|sector| sector.0))),
    };
    let resolution = match over {
        Span::Hour => "hour",
        Span::Day => "day",
        Span::Week => "week",
    };
    let path = format!("/v1/mesh/history?{of}&resolution={resolution}");
    let history: HistoryAnswer = session.client()?.get(&path)?;
    if session.wants_json() {
        return json(&history);
    }
    line(format!(
        "impedance: now {}, last hour {}, last day {}, last week {}; change from the last day {}",
        delay(history.now_us),
        delay(history.hour_us),
        delay(history.day_us),
        delay(history.week_us),
        or_dash(history.change_ppm.map(|ppm| format!("{:+} %", ppm / 10_000)))
    ));
    let now_ms = wall_ms();
    let rows = history.periods.iter().map(|period| {
        let ago_min = now_ms.saturating_sub(period.at_ms) / 60_000;
        vec![ago_min.to_string(), millis(period.mean_us), millis(period.worst_us)]
    });
    table(&["minutes ago", "mean", "worst"], &[0, 1, 2], rows.collect());
    Ok(())
}

fn delay(us: Option<u64>) -> String {
    or_dash(us.map(millis))
}

/// Formats a freeze with its scope, end time and reason.
fn frozen_line(row: &FreezeRow) -> String {
    let FreezeRow { scope, by, reason, until, recorded } = row;
    let ends = from_now(TimeMs(wall_ms()), *until);
    let noted = if *recorded { "" } else { " (not on the ledger yet)" };
    format!("FROZEN: {scope} until {until}, {ends}, by {by}: {reason}{noted}")
}

/// Returns a "FROZEN" label if `scope` is frozen, and otherwise an empty string.
fn mark(tree: &MeshTree, scope: Scope) -> String {
    let frozen = tree.freezes.iter().find(|freeze| freeze.scope == scope);
    frozen.map(|freeze| format!(", FROZEN until {}", freeze.until)).unwrap_or_default()
}

fn tree(session: &Session, only: Option<SectorId>) -> Result<()> {
    let mut tree = session.client()?.mesh_tree()?;
    if let Some(sector) = only {
        tree.sectors.retain(|row| row.sector == sector);
        anyhow::ensure!(!tree.sectors.is_empty(), "there is no sector {sector}; `mesh30k mesh tree` shows all");
    }
    if session.wants_json() {
        return json(&tree);
    }
    let elsewhere = |freeze: &&FreezeRow| matches!(freeze.scope, Scope::Global | Scope::Agent(_));
    tree.freezes.iter().filter(elsewhere).for_each(|freeze| line(frozen_line(freeze)));
    for sector in &tree.sectors {
        let voters: Vec<String> = sector.voters.iter().map(ToString::to_string).collect();
        line(format!(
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
            let branch = if index + 1 == sector.clusters.len() { "└" } else { "├" };
            line(format!(
                "  {branch} cluster {:<6} lead node {:<4} deputy {:<4} {:>3} agents{}",
                cluster.cluster.to_string(),
                or_dash(cluster.lead),
                or_dash(cluster.deputy),
                cluster.agents,
                mark(&tree, Scope::Cluster(cluster.cluster))
            ));
        }
    }
    Ok(())
}

fn agents(session: &Session, query: &str) -> Result<()> {
    let rows: Vec<AgentRow> = session.client()?.get(query)?;
    if session.wants_json() {
        return json(&rows);
    }
    let rows = rows
        .iter()
        .map(|row| {
            vec![
                row.agent.to_string(),
                row.class.to_string(),
                row.cluster.to_string(),
                row.host.to_string(),
                if row.frozen { "frozen".to_owned() } else { row.state.clone() },
                or_dash(row.score),
                delay(row.one_way_us_p50),
                delay(row.processing_us_p50),
            ]
        })
        .collect();
    table(&["agent", "class", "cluster", "node", "state", "score", "one-way", "work"], &[0, 5, 6, 7], rows);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freezes_show_readable_end_time() {
        let scope = Scope::Sector(SectorId(1));
        let until = TimeMs(1_797_726_330_794);
        let by = mesh30k_ledger::features::freeze::Freezer::Operators;
        let freeze = FreezeRow { scope, by, reason: "drill".into(), until, recorded: false };
        let said = frozen_line(&freeze);
        assert!(said.starts_with("FROZEN: sector:1 until 2026-12-20 00:25:30 UTC, "), "{said}");
        assert!(said.ends_with("by operators: drill (not on the ledger yet)"), "{said}");
        let tree = MeshTree { freezes: vec![freeze], ..MeshTree::default() };
        assert_eq!(mark(&tree, scope), ", FROZEN until 2026-12-20 00:25:30 UTC");
        assert_eq!(mark(&tree, Scope::Sector(SectorId(0))), "");
    }
}
