//! `mesh30k mesh`: look at the mesh.

mod nodes;
mod slow;

use mesh30k_api::client::operations::{self, FindOrder};
use mesh30k_api::freezes::FreezeRow;
use mesh30k_api::mesh::{AgentRow, HistoryAnswer, MeshTree, StatisticsRow};
use mesh30k_core::registry::Extreme;
use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, NodeId, Region, Scope, SectorId, TimeMs, Uftns};
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::millis;

use crate::output::{from_now, json, line, or_dash, table};
use crate::session::Session;
use anyhow::Result;
use clap::{Args, Subcommand, ValueEnum};

/// Look at the mesh.
#[derive(Subcommand)]
pub(crate) enum Mesh {
    /// Sectors, their coordinators, clusters and leads.
    #[command(after_help = "Example: mesh30k mesh tree")]
    Tree {
        /// Only this sector.
        #[arg(long)]
        sector: Option<SectorId>,
    },
    /// Nodes: whether they answer, how they are reached, what they run.
    #[command(after_help = "Example: mesh30k mesh nodes")]
    Nodes,
    /// The slowest agents, what holds them up, and who is routed around.
    #[command(after_help = "Example: mesh30k mesh slow --sector 0 --limit 20")]
    Slow(slow::Slow),
    /// Agents with their impedance.
    #[command(after_help = "Example: mesh30k mesh agents --sector 0 --class E --limit 10")]
    Agents {
        /// Only this sector.
        #[arg(long)]
        sector: Option<SectorId>,
        /// Only this cluster, such as 3-2.
        #[arg(long)]
        cluster: Option<ClusterId>,
        /// Only those of this node.
        #[arg(long)]
        node: Option<NodeId>,
        /// Only this one.
        #[arg(long)]
        agent: Option<AgentId>,
        /// Only this class, A to F.
        #[arg(long)]
        class: Option<AgentClass>,
        /// Only this state: active, degraded, offline, quarantined or frozen.
        #[arg(long)]
        state: Option<String>,
        /// Rows at most.
        #[arg(long, default_value_t = 50)]
        limit: usize,
    },
    /// The best agents for something, by the registry.
    #[command(after_help = "Examples: mesh30k mesh find --capability compute -n 50 --max-score 500\n          \
                            mesh30k mesh find --class D --order reliability --state any")]
    Find {
        #[command(flatten)]
        wanted: Wanted,
        /// Agents at most.
        #[arg(short, default_value_t = 10)]
        n: usize,
        /// Only this state: active, degraded, offline, quarantined, frozen, or any.
        #[arg(long, default_value = "active")]
        state: String,
    },
    /// Counts, scores and delays of the mesh, each sector or each cluster.
    #[command(after_help = "Example: mesh30k mesh statistics --by sector")]
    Statistics {
        /// mesh, sector or cluster.
        #[arg(long, value_enum, default_value_t = By::Mesh)]
        by: By,
    },
    /// How an agent's or a sector's impedance was over the last hour, day or week.
    #[command(after_help = "Examples: mesh30k mesh history --agent 17\n          \
                            mesh30k mesh history --sector 0 --over week")]
    History {
        /// Which agent; ask a voter of its sector.
        #[arg(long, required_unless_present = "sector")]
        agent: Option<AgentId>,
        /// Which sector: its median, and its 95th percentile as the worst.
        #[arg(long, conflicts_with = "agent")]
        sector: Option<SectorId>,
        /// By minutes, half hours or three hours.
        #[arg(long, value_enum, default_value_t = Span::Hour)]
        over: Span,
    },
}

/// How far back a history goes.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Span {
    Hour,
    Day,
    Week,
}

/// What statistics are of.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum By {
    Mesh,
    Sector,
    Cluster,
}

/// What an agent must be like.
#[derive(Args)]
pub(crate) struct Wanted {
    /// Only agents with this capability; several are all needed.
    #[arg(long, value_name = "NAME")]
    capability: Vec<String>,
    /// Only this class, A to F.
    #[arg(long)]
    class: Option<AgentClass>,
    /// Only up to this score, 0 (instant) to 1000.
    #[arg(long)]
    max_score: Option<u16>,
    /// Only hosts in this region, such as KE.
    #[arg(long)]
    region: Option<Region>,
    /// Only this sector.
    #[arg(long)]
    sector: Option<SectorId>,
    /// Only agents fed by something other than the grid.
    #[arg(long)]
    green: bool,
    /// What makes the best: score, impedance, price, reliability or drift.
    #[arg(long, default_value = "score")]
    order: String,
}

impl Wanted {
    /// As the node is asked.
    pub(crate) fn order(&self) -> FindOrder {
        FindOrder {
            capabilities: self.capability.clone(),
            max_score: self.max_score,
            class: self.class,
            region: self.region,
            sector: self.sector,
            green: self.green,
            order: Some(self.order.clone()),
            ..FindOrder::default()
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
                find(session, &FindOrder { n: Some(n), state: Some(state), ..wanted.order() })
            }
            Self::Statistics { by } => statistics(session, by),
            Self::History { agent, sector, over } => history(session, agent, sector, over),
            Self::Agents { sector, cluster, node, agent, class, state, limit } => {
                let mut query = format!("/v1/mesh/agents?limit={limit}");
                if let Some(sector) = sector {
                    query.push_str(&format!("&sector={}", sector.0));
                }
                query.extend(cluster.map(|cluster| format!("&cluster={cluster}")));
                query.extend(node.map(|node| format!("&node={node}")));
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

fn find(session: &Session, order: &FindOrder) -> Result<()> {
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
            Uftns(row.price_uftns).to_string(),
            row.region.to_string(),
            match row.name.zip(row.capabilities.first()) {
                Some((name, skill)) => format!("{skill} as {name}"),
                None => row.capabilities.join(","),
            },
        ]
    });
    let headings = ["agent", "class", "cluster", "node", "score", "Z", "reliable ‰", "price", "region", "can"];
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
            who(row.healthiest),
            who(row.sickest),
        ]
    });
    let headings = [
        "of",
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
        "healthiest",
        "sickest",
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
        "impedance: now {}, last hour {}, last day {}, last week {}; now against the day {}",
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

/// What stands still, until when and why.
fn frozen_line(row: &FreezeRow) -> String {
    let FreezeRow { scope, reason, until, recorded } = row;
    let ends = from_now(TimeMs(wall_ms()), *until);
    let noted = if *recorded { "" } else { " (not on the ledger yet)" };
    format!("FROZEN: {scope} until {until}, {ends}: {reason}{noted}")
}

/// What a part of the tree is marked with while it stands still.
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
    fn what_is_frozen_is_marked_with_a_time_that_people_read() {
        let (scope, until) = (Scope::Sector(SectorId(1)), TimeMs(1_797_726_330_794));
        let freeze = FreezeRow { scope, reason: "drill".into(), until, recorded: false };
        let said = frozen_line(&freeze);
        assert!(said.starts_with("FROZEN: sector:1 until 2026-12-20 00:25:30 UTC, "), "{said}");
        assert!(said.ends_with(": drill (not on the ledger yet)"), "{said}");
        let tree = MeshTree { freezes: vec![freeze], ..MeshTree::default() };
        assert_eq!(mark(&tree, scope), ", FROZEN until 2026-12-20 00:25:30 UTC");
        assert_eq!(mark(&tree, Scope::Sector(SectorId(0))), "");
    }
}
