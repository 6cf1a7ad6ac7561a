//! `mesh30k status`: prints alerts and a one-screen summary of the node and the mesh.

mod network;
mod watch;

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use mesh30k_api::events::{EventReport, ListParams};
use mesh30k_api::live::LiveState;
use mesh30k_api::mesh::StatisticsRow;
use mesh30k_api::pool::PoolUsage;
use mesh30k_api::proposals::{ProposalPage, ProposalsQuery, voter_list};
use mesh30k_api::reviews::ReviewRow;
use mesh30k_api::rewards::AwardCursor;
use mesh30k_api::roles::RoleHolderRow;
use mesh30k_api::routes;
use mesh30k_api::status::HubStatus;
use mesh30k_api::tuning::Suggestions;
use mesh30k_api::verdict::Verdict;
use mesh30k_client::ApiClient;
use mesh30k_home::config::NetworkFile;
use mesh30k_ledger::types::{AccountId, ElectedRole, Hash};
use mesh30k_publisher::mirrors;
use mesh30k_terminal::{Line, Tone, count};
use serde::Serialize;

use crate::diagnosis::reset;
use crate::render::Output;
use crate::screen::duties::{self, Duty};
use crate::screen::pool::PoolAnswer;
use crate::screen::{self, AgentCounts, Summary, governance};
use crate::session::Session;
use crate::voters::Voters;

/// Timeout for fetching agent counts. It is short so that the status still appears when the node is
/// waiting for unreachable peers.
const AGENT_COUNTS_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of proposals that are listed as needing a vote. The rest are summarised as a
/// count.
const NEEDED_VOTES_MAX: usize = 50;

/// Show the node's status, the pool's usage, alerts and suggested fixes.
#[derive(Args)]
#[command(after_help = "Examples:\n  \
    mesh30k status\n  \
    mesh30k status --watch\n\n\
    Exits with 0 whenever the node responds. With --json, `verdict.level` is\n\
    `ok` if all is well, and `alerts` lists the alerts.")]
pub(crate) struct Status {
    /// Monitor the mesh and this node live (keys: 1 to 5 or Tab switch views; Up, Down, PgUp and
    /// PgDn scroll; q quits).
    #[arg(long, short)]
    watch: bool,
}

/// The output of `status --json`.
#[derive(Serialize)]
struct StatusJson {
    #[serde(flatten)]
    status: mesh30k_api::status::Status,
    hub: Option<HubStatus>,
    pool: Option<PoolUsage>,
    /// Why `pool` is missing, for example because the node has not joined yet.
    pool_error: Option<String>,
}

impl Status {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        if self.watch {
            return watch::run(session);
        }

        let client = session.client()?;
        if client.is_gateway() {
            return network::show(&client);
        }
        let json_session = session.clone();
        let mut out = Output::lazy(move || {
            let mut status = client.status()?;
            add_reset_alert(&json_session, &mut status);

            // A node that is still starting has no live state.
            let hub = client
                .call(routes::LIVE_STATE)
                .ok()
                .and_then(|state| state.hub);
            let pool = client.call(routes::POOL);
            let pool_error = pool.as_ref().err().map(ToString::to_string);
            Ok(StatusJson {
                status,
                hub,
                pool: pool.ok(),
                pool_error,
            })
        });

        let session = session.clone();
        out.lazy_text(move |out| write_status(out, session));
        Ok(out)
    }
}

/// Puts an alert first if the node's test network was reset. The node cannot know this, because it
/// only sees a stall.
fn add_reset_alert(session: &Session, status: &mut mesh30k_api::status::Status) {
    if status.kind.is_membership_closed() || reset::is_live(status) {
        return;
    }
    if let Some(alert) = network_file(session, status.genesis)
        .as_ref()
        .and_then(reset::check)
    {
        status.alerts.insert(0, alert);
        status.verdict = Some(Verdict::of(status));
    }
}

/// Returns the network file of the queried node, if it is on this machine. `doctor` reports an
/// unreadable one.
fn network_file(session: &Session, genesis: Hash) -> Option<NetworkFile> {
    session
        .local_node()?
        .network()
        .ok()?
        .filter(|file| file.genesis().hash() == genesis)
}

/// Adds the URLs at which others can join a test network now. They are printed last, because
/// probing an unreachable mirror can be slow.
fn write_join_urls(out: &mut Output, client: &ApiClient, network: &NetworkFile) -> Result<()> {
    let mirrors = mirrors::find(client, network)?;
    // A wrapped URL cannot be copied.
    out.styled(
        mirrors
            .iter()
            .map(|it| screen::label(Tone::Dim, "join").and(Tone::Plain, &it.join_url))
            .collect(),
    );
    Ok(())
}

/// Adds the headline and the alerts. They are printed before the slower requests of the summary
/// start.
fn write_status(out: &mut Output, session: Session) -> Result<()> {
    let mut state = session.client()?.call(routes::LIVE_STATE)?;
    add_reset_alert(&session, &mut state.status);
    let columns = screen::columns();

    // Without alerts, the headline mentions the machines that take no jobs.
    let client = session.client()?.with_new_timeout(AGENT_COUNTS_TIMEOUT);
    let pool: Option<PoolAnswer> = if state.status.alerts.is_empty() {
        Some(client.call(routes::POOL))
    } else {
        None
    };

    out.styled(screen::headline(&state.status, pool.as_ref()).fold(columns));
    out.styled(screen::alerts(&state.status.alerts, columns));
    out.lazy_text(move |out| write_summary(out, &session, state, pool, columns));
    Ok(())
}

fn write_summary(
    out: &mut Output,
    session: &Session,
    mut state: LiveState,
    pool: Option<PoolAnswer>,
    columns: usize,
) -> Result<()> {
    // A node that has not joined yet refuses these requests. Ignore the errors, because the alerts
    // printed above explain the cause.
    let client = session.client()?.with_new_timeout(AGENT_COUNTS_TIMEOUT);
    let has_members = state.status.kind.is_membership_closed();
    let counts: Vec<StatisticsRow> = if has_members {
        Vec::new()
    } else {
        client.call(routes::MESH_STATISTICS).unwrap_or_default()
    };
    let events: Vec<EventReport> = client
        .call(routes::EVENTS.query(&ListParams { limit: Some(10) }))
        .unwrap_or_default();
    let pool = pool.unwrap_or_else(|| client.call(routes::POOL));
    let members = if has_members { session.members() } else { &[] };
    let agent_counts = counts.first().map(AgentCounts::from);
    let attention = governance_lines(session, &client, &mut state, columns);

    let summary = Summary {
        state: &state,
        agent_counts,
        events: &events,
        members,
        pool: Some(&pool),
    };
    out.line("");
    out.styled(summary.lines(columns));
    out.styled(attention);

    // Only the node's owner may list the reviews.
    let reviews: Vec<ReviewRow> = if has_members {
        client.call(routes::REVIEWS).unwrap_or_default()
    } else {
        Vec::new()
    };
    if !reviews.is_empty() {
        let text = format!(
            "{} waiting for your answer; open `mesh30k dashboard`",
            count(reviews.len(), "request")
        );
        out.styled(screen::label(Tone::Warn, "reviews").paragraph(Tone::Plain, &text, columns));
    }

    if let Some(network) = network_file(session, state.status.genesis).filter(mirrors::is_mirrored)
    {
        out.lazy_text(move |out| write_join_urls(out, &client, &network));
    }
    Ok(())
}

/// Renders the votes, duties, seats and suggestions that need attention. Removes those proposals
/// from `state`, so that each appears once.
fn governance_lines(
    session: &Session,
    client: &ApiClient,
    state: &mut LiveState,
    columns: usize,
) -> Vec<Line> {
    let now = state.status.clock.max(state.status.final_time);
    let voters = Voters::own(session);
    let mut lines = Vec::new();

    if !state.proposals.is_empty() {
        let accounts = Some(voter_list(&voters.accounts()));
        let limit = Some(NEEDED_VOTES_MAX);
        match client.call(routes::PROPOSALS.query(&ProposalsQuery {
            needs_vote: true,
            voters: accounts,
            limit,
            ..Default::default()
        })) {
            Ok(needed) => {
                let names = session.names();
                let name = |account: &AccountId| match voters.display_name(account) {
                    Some(name) => name.to_owned(),
                    None => names.of(account),
                };
                lines = governance::needed_votes(&needed, &name, now, columns);
                remove_listed(state, &needed);
            }
            Err(error) => {
                let text = format!("cannot list the proposals that need your vote: {error}");
                lines = screen::label(Tone::Warn, "to vote").paragraph(Tone::Plain, &text, columns);
            }
        }
    }

    let roles = client.call(routes::ROLES).unwrap_or_default();
    for row in &roles {
        if let Some(key) = voters.name(&row.account) {
            let pending = duty_lines(session, client, row, key, columns);
            lines.extend(pending.unwrap_or_else(|error| {
                let text = format!("cannot list what waits for you as {}: {error}", row.role);
                screen::label(Tone::Warn, "duties").paragraph(Tone::Plain, &text, columns)
            }));
        }
    }

    // A private mesh has no terms, and chooses its validators automatically.
    if !state.status.kind.is_membership_closed() {
        let validators = client
            .validators()
            .map(|answer| answer.validators)
            .unwrap_or_default();
        let operators = client
            .operators()
            .map(|operators| operators.keys)
            .unwrap_or_default();
        if governance::holds_office(&voters.accounts(), &operators, &validators, &roles) {
            lines.extend(governance::seats(&validators, &roles, now, columns));
        }
    }

    let suggestions: Suggestions = client.call(routes::SUGGESTIONS).unwrap_or_default();
    if let Some(draft) = suggestions
        .draft
        .filter(|draft| draft.proposed_as.is_none())
    {
        let text = format!("{} has worsened; run `mesh30k gov suggest`", draft.metric);
        lines.extend(screen::label(Tone::Warn, "tuning").paragraph(Tone::Plain, &text, columns));
    }

    if !lines.is_empty() {
        lines.insert(0, Line::default());
    }
    lines
}

/// Renders a role holder's pending duties. `key` is the name of the holder's key.
fn duty_lines(
    session: &Session,
    client: &ApiClient,
    holder: &RoleHolderRow,
    key: &str,
    columns: usize,
) -> Result<Vec<Line>> {
    let me = &holder.account;
    match holder.role {
        ElectedRole::Reviewer => {
            let names = session.names();
            let mut declarations = client.call(routes::DECLARATIONS)?;
            declarations.retain(|row| !row.record.attested_by.contains(me));
            // Only a sole reviewer has a vote on its own declarations.
            if declarations.iter().any(|row| row.account == *me) {
                let roles = client.call(routes::ROLES)?;
                if roles
                    .iter()
                    .any(|it| it.role == holder.role && it.account != *me)
                {
                    declarations.retain(|row| row.account != *me);
                }
            }
            let to_attest: Vec<Duty> = declarations
                .iter()
                .map(|row| Duty::attest(row, &names.of(&row.account)))
                .collect();

            let awards = client.call(routes::AWARDS.query(&AwardCursor::default()))?;
            let to_endorse: Vec<Duty> = awards
                .rows
                .iter()
                .filter_map(|row| Duty::endorse(row, me, &names.of(&row.terms.to)))
                .collect();

            let list = "mesh30k gov info declarations";
            let mut lines = duties::lines("attest", &to_attest, key, list, columns);
            let list = "mesh30k gov award list";
            lines.extend(duties::lines("endorse", &to_endorse, key, list, columns));
            Ok(lines)
        }
        ElectedRole::Oracle => {
            let emergencies = client.call(routes::EMERGENCIES)?;
            let to_signal: Vec<Duty> = emergencies
                .iter()
                .filter_map(|row| Duty::signal(row, me))
                .collect();
            let list = "mesh30k gov info emergencies";
            Ok(duties::lines("signal", &to_signal, key, list, columns))
        }
        ElectedRole::Guardian => Ok(Vec::new()),
    }
}

fn remove_listed(state: &mut LiveState, listed: &ProposalPage) {
    let unsettled = state
        .more_proposals
        .saturating_add(state.proposals.len() as u64);
    state.proposals.retain(|row| {
        listed
            .proposals
            .iter()
            .all(|other| other.proposal != row.proposal)
    });
    let shown = (state.proposals.len() + listed.proposals.len()) as u64;
    state.more_proposals = unsettled.saturating_sub(shown).saturating_sub(listed.more);
}
