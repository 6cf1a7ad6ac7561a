//! `mesh30k mesh agents`: six views of the agent registry.

mod contexts;
mod search;
mod slow;

use anyhow::{Result, ensure};
use clap::{ArgGroup, Args, ValueEnum};
use mesh30k_api::mesh::{AgentRow, HistoryAnswer, StatisticsRow};
use mesh30k_client::operations::{self, FindRequest};
use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, Region, SectorId, Uftns};
use mesh30k_membership_core::registry::Extreme;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::millis;

use self::contexts::KnownContexts;
use crate::exit::UsageError;
use crate::output::or_dash;
use crate::render::Output;
use crate::session::Session;
use crate::units::price;

const HELP: &str = "Examples:
  mesh30k mesh agents scanned invoices
  mesh30k mesh agents --sector 0 --class E --limit 10
  mesh30k mesh agents --best --capability compute -n 50 --max-score 500
  mesh30k mesh agents --slow --sector 0
  mesh30k mesh agents --statistics --by sector
  mesh30k mesh agents --history --agent 17 --last 7d";
/// The options that only `--best` uses.
const SEARCH_OPTIONS: [&str; 5] = ["capability", "max_score", "region", "green", "sort"];
/// Default number of rows in the plain list.
const LIST_ROWS: u32 = 50;
/// Default number of rows with words, `--best` and `--slow`.
const RANKED_ROWS: u32 = 10;

#[derive(Args)]
#[command(after_help = HELP, group = ArgGroup::new("view"))]
#[command(group = ArgGroup::new("search").args(SEARCH_OPTIONS).multiple(true).requires("best"))]
pub(crate) struct Agents {
    /// Find the active agents that have any of these words in their name or description, the best match first.
    #[arg(group = "view")]
    #[arg(conflicts_with_all = ["search", "class", "sector", "cluster", "node", "agent", "state", "by", "over"])]
    words: Vec<String>,
    /// Search the registry for the best matching agents.
    #[arg(long, group = "view", conflicts_with_all = ["cluster", "node", "agent", "by", "over"])]
    best: bool,
    /// List the slowest agents, their bottlenecks, and whether tasks avoid them.
    #[arg(long, group = "view", conflicts_with_all = ["search", "class", "node", "state", "by", "over"])]
    slow: bool,
    /// Show agent counts, scores and delays.
    #[arg(long, group = "view")]
    #[arg(conflicts_with_all = ["search", "class", "sector", "cluster", "node", "agent", "state", "limit", "over"])]
    statistics: bool,
    /// Show the impedance of one --agent over time, or the median and the 95th percentile of one --sector. For an agent,
    /// you must query a Raft voter of its sector.
    #[arg(long, group = "view", conflicts_with_all = ["search", "class", "cluster", "node", "state", "limit", "by"])]
    history: bool,
    /// Match only this cluster, such as 3-2.
    #[arg(long)]
    cluster: Option<ClusterId>,
    /// Match only agents on this node.
    #[arg(long)]
    node: Option<String>,
    /// Match only this agent.
    #[arg(long)]
    agent: Option<AgentId>,
    /// Match only this state: active, degraded, offline, quarantined or frozen; with --best, also any [default with
    /// --best: active]
    #[arg(long)]
    state: Option<String>,
    #[command(flatten)]
    filter: AgentFilter,
    /// Maximum number of rows [default: 50, or 10 with WORDS, --best and --slow]
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Level at which to group the statistics.
    #[arg(long, value_enum, default_value_t = By::Mesh, requires = "statistics")]
    by: By,
    /// Time range of the history; the resolution is one minute, 30 minutes or three hours.
    #[arg(long = "last", value_name = "DURATION", value_enum, default_value_t = Span::Hour, requires = "history")]
    over: Span,
}

/// The time range of a history.
#[derive(Clone, Copy, ValueEnum)]
enum Span {
    #[value(name = "1h")]
    Hour,
    #[value(name = "1d", alias = "24h")]
    Day,
    #[value(name = "7d", alias = "1w")]
    Week,
}

/// The level at which statistics are grouped.
#[derive(Clone, Copy, ValueEnum)]
enum By {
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

impl Agents {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let sector = self.filter.sector;
        let ranked_rows = self.limit.unwrap_or(RANKED_ROWS);
        if !self.words.is_empty() {
            search::run(session, &self.words, ranked_rows)
        } else if self.best {
            let state = Some(self.state.unwrap_or_else(|| "active".to_owned()));
            find(session, &FindRequest { n: Some(ranked_rows as usize), state, ..self.filter.order() })
        } else if self.slow {
            slow::run(session, &self.query(session, ranked_rows)?)
        } else if self.statistics {
            statistics(session, self.by)
        } else if self.history {
            let advice = "--history needs either --agent or --sector";
            ensure!(self.agent.is_some() != sector.is_some(), UsageError(advice.into()));
            history(session, self.agent, sector, self.over)
        } else {
            list(session, &self.query(session, self.limit.unwrap_or(LIST_ROWS))?)
        }
    }

    /// Returns the filters as a URL query.
    fn query(&self, session: &Session, limit: u32) -> Result<String> {
        let node = self.node.as_ref().map(|node| session.node(node)).transpose()?;
        let state = self.state.as_ref().map(|state| state.replace(|letter: char| !letter.is_ascii_alphabetic(), ""));
        let mut query = format!("limit={limit}");
        query.extend(self.filter.sector.map(|sector| format!("&sector={sector}")));
        query.extend(self.cluster.map(|cluster| format!("&cluster={cluster}")));
        query.extend(node.map(|node| format!("&node={node}")));
        query.extend(self.agent.map(|agent| format!("&agent={agent}")));
        query.extend(self.filter.class.map(|class| format!("&class={class}")));
        query.extend(state.map(|state| format!("&state={state}")));
        Ok(query)
    }
}

fn list(session: &Session, query: &str) -> Result<Output> {
    let rows: Vec<AgentRow> = session.client()?.get(&format!("/v1/mesh/agents?{query}"))?;
    let mut out = Output::new(&rows);
    let rows = rows
        .iter()
        .map(|row| {
            let state = if row.frozen { "frozen" } else { row.state.as_str() };
            vec![
                row.agent.to_string(),
                or_dash(row.name),
                row.class.to_string(),
                row.cluster.to_string(),
                row.host.to_string(),
                if row.emulated { format!("{state} (emulated)") } else { state.to_owned() },
                or_dash(row.score),
                delay(row.one_way_us_p50),
                delay(row.processing_us_p50),
            ]
        })
        .collect();
    out.table(&["agent", "name", "class", "cluster", "node", "state", "score", "one-way", "work"], &[0, 6, 7, 8], rows);
    Ok(out)
}

fn find(session: &Session, order: &FindRequest) -> Result<Output> {
    let rows = operations::find(&session.client()?, order)?;
    let mut out = Output::new(&rows);
    let hosts = rows.iter().filter(|row| row.name.is_some()).map(|row| row.host).collect();
    let contexts = Some(KnownContexts::ask(&session.client()?, hosts)).filter(KnownContexts::is_any_in_use);
    let rows = rows.iter().map(|row| {
        let mut cells = vec![
            row.agent.to_string(),
            row.class.to_string(),
            row.cluster.to_string(),
            row.host.to_string(),
            row.score.to_string(),
            millis(row.z_us),
            or_dash(row.reliability_ppm.map(|ppm| ppm / 1_000)),
            price(Uftns(row.price_uftns)),
            row.region.to_string(),
            match row.name.zip(row.capabilities.first()) {
                Some((name, skill)) => format!("{skill} as {}", session.agent_name(name, row.owner)),
                None => row.capabilities.join(","),
            },
        ];
        cells.extend(contexts.as_ref().map(|contexts| or_dash(row.name.map(|_| contexts.cell(row.agent)))));
        cells
    });
    let mut headings =
        vec!["agent", "class", "cluster", "node", "score", "Z", "reliable ‰", "price", "region", "capabilities"];
    headings.extend(contexts.is_some().then_some("context"));
    out.table(&headings, &[0, 3, 4, 5, 6, 7], rows.collect());
    Ok(out)
}

fn statistics(session: &Session, by: By) -> Result<Output> {
    let by = match by {
        By::Mesh => "mesh",
        By::Sector => "sector",
        By::Cluster => "cluster",
    };
    let rows: Vec<StatisticsRow> = session.client()?.get(&format!("/v1/mesh/statistics?by={by}"))?;
    let mut out = Output::new(&rows);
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
    out.table(&headings, &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12], rows.collect());
    Ok(out)
}

fn history(session: &Session, agent: Option<AgentId>, sector: Option<SectorId>, over: Span) -> Result<Output> {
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
    let mut out = Output::new(&history);
    out.line(format!(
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
    out.table(&["minutes ago", "mean", "worst"], &[0, 1, 2], rows.collect());
    Ok(out)
}

fn delay(us: Option<u64>) -> String {
    or_dash(us.map(millis))
}
