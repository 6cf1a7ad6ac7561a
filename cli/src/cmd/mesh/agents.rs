//! `mesh30k mesh agents`, `find`, `slow`, `statistics` and `history`: views of the agent registry.

mod contexts;
mod search;
mod slow;

use anyhow::Result;
use clap::{ArgGroup, Args, ValueEnum};
use mesh30k_api::mesh::{AgentParams, FindParams, HistoryParams, StatisticsParams};
use mesh30k_api::report::SlowParams;
use mesh30k_api::routes;
use mesh30k_ledger::types::{AgentClass, AgentId, ClusterId, Region, SectorId, Uftns};
use mesh30k_membership_core::registry::Extreme;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_terminal::{millis, or_dash};

use self::contexts::KnownContexts;
use crate::render::Output;
use crate::session::Session;
use crate::units::price;

/// Default number of rows in the plain list.
const LIST_ROWS: u32 = 50;
/// Default number of rows in a ranking.
const RANKED_ROWS: u32 = 10;

/// Arguments of `mesh30k mesh agents`.
#[derive(Args)]
pub(crate) struct Agents {
    /// Find the active agents that have any of these words in their name or description, the best
    /// match first.
    #[arg(conflicts_with_all = ["class", "sector", "cluster", "node", "agent", "state"])]
    words: Vec<String>,
    #[command(flatten)]
    scope: ScopeFilter,
    /// Match only agents on this node.
    #[arg(long)]
    node: Option<String>,
    /// Match only this class, A to F.
    #[arg(long)]
    class: Option<AgentClass>,
    /// Match only this state: active, degraded, offline, quarantined or frozen.
    #[arg(long)]
    state: Option<String>,
    /// Maximum number of rows [default: 50, or 10 with WORDS]
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
}

/// Arguments of `mesh30k mesh find`.
#[derive(Args)]
pub(crate) struct Find {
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
    /// Match only this state: active, degraded, offline, quarantined, frozen or any.
    #[arg(long, default_value = "active")]
    state: String,
    /// Maximum number of rows.
    #[arg(long, short = 'n', value_name = "N", default_value_t = RANKED_ROWS)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// Arguments of `mesh30k mesh slow`.
#[derive(Args)]
pub(crate) struct Slow {
    #[command(flatten)]
    scope: ScopeFilter,
    /// Maximum number of rows.
    #[arg(long, short = 'n', value_name = "N", default_value_t = RANKED_ROWS)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// Arguments of `mesh30k mesh history`.
#[derive(Args)]
#[command(group = ArgGroup::new("subject").args(["agent", "sector"]).required(true))]
pub(crate) struct History {
    /// Show this agent. You must query a Raft voter of its sector.
    #[arg(long)]
    agent: Option<AgentId>,
    /// Show the median and the 95th percentile of this sector.
    #[arg(long)]
    sector: Option<SectorId>,
    /// Time range; the resolution is one minute, 30 minutes or three hours.
    #[arg(long, value_name = "DURATION", value_enum, default_value_t = Span::Hour)]
    last: Span,
}

/// Selects a part of the mesh.
#[derive(Args)]
struct ScopeFilter {
    /// Match only this sector.
    #[arg(long)]
    sector: Option<SectorId>,
    /// Match only this cluster, such as 3-2.
    #[arg(long)]
    cluster: Option<ClusterId>,
    /// Match only this agent.
    #[arg(long)]
    agent: Option<AgentId>,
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
pub(crate) enum By {
    Mesh,
    Sector,
    Cluster,
}

impl Agents {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        if !self.words.is_empty() {
            return search::run(session, &self.words, self.limit.unwrap_or(RANKED_ROWS));
        }

        let node = self
            .node
            .as_ref()
            .map(|node| session.node(node))
            .transpose()?;
        let state = self
            .state
            .as_ref()
            .map(|state| state.replace(|letter: char| !letter.is_ascii_alphabetic(), ""));

        let ScopeFilter {
            sector,
            cluster,
            agent,
        } = self.scope;
        let query = AgentParams {
            sector,
            cluster,
            node,
            agent,
            class: self.class,
            state,
            limit: Some(self.limit.unwrap_or(LIST_ROWS) as usize),
        };
        list(session, &query)
    }
}

impl Find {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let request = FindParams {
            capability: self.capability.join(","),
            max_score: self.max_score,
            class: self.class,
            region: self.region,
            sector: self.sector,
            green: self.green,
            sort: Some(self.sort),
            state: Some(self.state),
            n: Some(self.limit as usize),
            ..FindParams::default()
        };
        find(session, &request)
    }
}

impl Slow {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let ScopeFilter {
            sector,
            cluster,
            agent,
        } = self.scope;
        let limit = Some(u16::try_from(self.limit).unwrap_or(u16::MAX));
        slow::run(
            session,
            &SlowParams {
                sector,
                cluster,
                agent,
                limit,
            },
        )
    }
}

impl History {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        history(session, self.agent, self.sector, self.last)
    }
}

fn list(session: &Session, query: &AgentParams) -> Result<Output> {
    let rows = session.client()?.call(routes::MESH_AGENTS.query(query))?;
    let mut out = Output::new(&rows);

    let rows = rows
        .iter()
        .map(|row| {
            let state = if row.frozen {
                "frozen"
            } else {
                row.state.as_str()
            };
            vec![
                row.agent.to_string(),
                or_dash(row.name),
                row.class.to_string(),
                row.cluster.to_string(),
                row.host.to_string(),
                if row.emulated {
                    format!("{state} (emulated)")
                } else {
                    state.to_owned()
                },
                or_dash(row.score),
                delay(row.one_way_us_p50),
                delay(row.processing_us_p50),
                delay(row.load.map(|load| u64::from(load.wait_ms) * 1_000)),
            ]
        })
        .collect();

    out.table(
        &[
            "agent", "name", "class", "cluster", "node", "state", "score", "one-way", "work",
            "wait",
        ],
        &[0, 6, 7, 8, 9],
        rows,
    );
    Ok(out)
}

fn find(session: &Session, order: &FindParams) -> Result<Output> {
    let rows = session.client()?.call(routes::FIND_AGENTS.query(order))?;
    let mut out = Output::new(&rows);

    let hosts = rows
        .iter()
        .filter(|row| row.name.is_some())
        .map(|row| row.host)
        .collect();
    let contexts =
        Some(KnownContexts::ask(&session.client()?, hosts)).filter(KnownContexts::is_any_in_use);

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
                Some((name, skill)) => {
                    format!("{skill} as {}", session.agent_name(name, row.owner))
                }
                None => row.capabilities.join(","),
            },
        ];
        cells.extend(
            contexts
                .as_ref()
                .map(|contexts| or_dash(row.name.map(|_| contexts.cell(row.agent)))),
        );
        cells
    });

    let mut headings = vec![
        "agent",
        "class",
        "cluster",
        "node",
        "score",
        "Z",
        "reliable ‰",
        "price",
        "region",
        "capabilities",
    ];
    if contexts.is_some() {
        headings.push("context");
    }
    out.table(&headings, &[0, 3, 4, 5, 6, 7], rows.collect());
    Ok(out)
}

pub(super) fn statistics(session: &Session, by: By) -> Result<Output> {
    let by = match by {
        By::Mesh => "mesh",
        By::Sector => "sector",
        By::Cluster => "cluster",
    };

    let query = StatisticsParams {
        by: Some(by.to_owned()),
    };
    let rows = session
        .client()?
        .call(routes::MESH_STATISTICS.query(&query))?;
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
    out.table(
        &headings,
        &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12],
        rows.collect(),
    );
    Ok(out)
}

fn history(
    session: &Session,
    agent: Option<AgentId>,
    sector: Option<SectorId>,
    over: Span,
) -> Result<Output> {
    let resolution = match over {
        Span::Hour => "hour",
        Span::Day => "day",
        Span::Week => "week",
    };

    let query = HistoryParams {
        agent,
        sector,
        resolution: Some(resolution.to_owned()),
    };
    let history = session.client()?.call(routes::MESH_HISTORY.query(&query))?;

    let mut out = Output::new(&history);
    out.line(format!(
        "impedance: now {}, last hour {}, last day {}, last week {}; change from the last day {}",
        delay(history.now_us),
        delay(history.hour_us),
        delay(history.day_us),
        delay(history.week_us),
        or_dash(
            history
                .change_ppm
                .map(|ppm| format!("{:+} %", ppm / 10_000))
        )
    ));

    let now_ms = wall_ms();
    let rows = history.periods.iter().map(|period| {
        let ago_min = now_ms.saturating_sub(period.at_ms) / 60_000;
        vec![
            ago_min.to_string(),
            millis(period.mean_us),
            millis(period.worst_us),
        ]
    });
    out.table(
        &["minutes ago", "mean", "worst"],
        &[0, 1, 2],
        rows.collect(),
    );
    Ok(out)
}

fn delay(us: Option<u64>) -> String {
    or_dash(us.map(millis))
}
