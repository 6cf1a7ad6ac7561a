//! `mesh30k gov`: governance proposals and votes.

mod kinds;
mod seats;

use anyhow::Result;
use clap::Subcommand;
use mesh30k_api::members::MemberList;
use mesh30k_api::proposals::BallotRow;
use mesh30k_ledger::features::governance::{Choice, ParameterChange, ProposalKind};
use mesh30k_ledger::operation::{Operation, Propose, Vote};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{ProposalId, SpanMs};

use crate::exit::UsageError;
use crate::output::{json, line, or_dash, table};
use crate::session::{FINAL_TIMEOUT, NODE_KEY, Session};
use crate::units::ftns;
use crate::when::Span;

/// Create governance proposals and vote on them.
#[derive(Subcommand)]
pub(crate) enum Gov {
    /// Propose new parameter values.
    #[command(after_help = "Example: mesh30k gov propose \"more time to arm\" hold_margin_ms=40 --key alice")]
    Propose {
        /// One-line title of the proposal.
        title: String,
        /// Parameters and their new values; `mesh30k gov parameters` lists the names.
        #[arg(required = true, value_name = "NAME=VALUE")]
        changes: Vec<String>,
        /// Key that submits the proposal and pays the deposit.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Propose appointing an account to a role for 90 days.
    #[command(after_help = "Example: mesh30k gov appoint reviewer bob --key alice")]
    Appoint(kinds::RoleArgs),
    /// Propose removing an account from a role.
    #[command(after_help = "Example: mesh30k gov dismiss reviewer bob --title \"bob retires\" --key alice")]
    Dismiss(kinds::RoleArgs),
    /// Propose importing carbon credits from an external registry; the registry must have retired them for this
    /// transfer.
    #[command(
        after_help = "Example: mesh30k gov import-credits 2.5t bob --source \"Registry X, serial 1-2500\" --key alice"
    )]
    ImportCredits(kinds::ImportArgs),
    /// Propose adding a validator or replacing its key; requires a two-thirds majority.
    #[command(
        after_help = "Example: mesh30k gov seat 5 6b23c0d5f35d1b11f9b683f0b0a617355deb11277d91ae091d399c655b87940d --key alice"
    )]
    Seat(seats::SeatArgs),
    /// Propose removing a validator; requires a two-thirds majority.
    #[command(after_help = "Example: mesh30k gov unseat 2 --title \"node 2 retires\" --key alice")]
    Unseat(seats::UnseatArgs),
    /// List the validators and their bonded stake.
    #[command(after_help = "Example: mesh30k gov validators")]
    Validators,
    /// List role holders and when their terms end.
    #[command(after_help = "Example: mesh30k gov roles")]
    Roles,
    /// Vote on a proposal; you can change your vote until voting ends.
    #[command(after_help = "Example: mesh30k gov vote 1 yes --key alice")]
    Vote {
        /// Proposal ID.
        proposal: ProposalId,
        /// Your vote: yes, no, abstain or no-with-veto.
        choice: Choice,
        /// Key to vote with.
        #[arg(long, default_value = NODE_KEY)]
        key: String,
    },
    /// Show a proposal and its tally.
    #[command(after_help = "Example: mesh30k gov show 1")]
    Show {
        /// Proposal ID.
        proposal: ProposalId,
    },
    /// List the votes on a proposal, by descending voting power.
    #[command(after_help = "Example: mesh30k gov votes 1 --choice no,no-with-veto")]
    Votes {
        /// Proposal ID.
        proposal: ProposalId,
        /// Show only these choices: yes, no, abstain, no-with-veto.
        #[arg(long, value_delimiter = ',')]
        choice: Vec<Choice>,
    },
    /// List all proposals.
    #[command(after_help = "Example: mesh30k gov list")]
    List,
    /// List the current parameter values and their bounds.
    #[command(after_help = "Example: mesh30k gov parameters")]
    Parameters,
}

impl Gov {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::Propose { title, changes, key } => propose(session, title, &changes, &key),
            Self::Appoint(args) => kinds::role(session, args, true),
            Self::Dismiss(args) => kinds::role(session, args, false),
            Self::ImportCredits(args) => kinds::import_credits(session, args),
            Self::Seat(args) => seats::seat(session, args),
            Self::Unseat(args) => seats::unseat(session, args),
            Self::Validators => seats::validators(session),
            Self::Roles => kinds::roles(session),
            Self::Vote { proposal, choice, key } => {
                let said = format!("voted {choice} on proposal {proposal}");
                session.done(&key, Operation::Vote(Vote { proposal, choice }), &said)
            }
            Self::Show { proposal } => show(session, proposal),
            Self::Votes { proposal, choice } => votes(session, proposal, &choice),
            Self::List => list(session),
            Self::Parameters => parameters(session),
        }
    }
}

fn propose(session: &Session, title: String, changes: &[String], key: &str) -> Result<()> {
    let changes = changes.iter().map(|text| change(text)).collect::<Result<Vec<_>>>()?;
    open(session, title, ProposalKind::Parameter(changes), key)
}

/// Submits a proposal, which opens voting.
fn open(session: &Session, title: String, kind: ProposalKind, key: &str) -> Result<()> {
    let row = session.wallet(key)?.execute(Operation::Propose(Propose { title, kind }), FINAL_TIMEOUT)?;
    if session.wants_json() {
        return json(&row);
    }
    line(format!("proposed {}: final in block {}; voting is open", row.created.join(", "), or_dash(row.height)));
    Ok(())
}

fn change(text: &str) -> Result<ParameterChange> {
    let (name, value) =
        text.split_once('=').ok_or_else(|| UsageError(format!("`{text}` is not of the form NAME=VALUE")))?;
    let parameter: Parameter = name.parse().map_err(|error| UsageError(format!("{error}")))?;
    let value = parameter_value(parameter, value)
        .ok_or_else(|| UsageError(format!("`{value}` is not a whole number, in `{text}`")))?;
    Ok(ParameterChange { parameter, value })
}

/// Parses a parameter's value: a whole number, or a duration or an amount if the parameter's name has that unit.
pub(super) fn parameter_value(parameter: Parameter, text: &str) -> Option<u64> {
    text.parse().ok().or_else(|| match parameter.name().rsplit_once('_')?.1 {
        "ms" => Some(text.parse::<Span>().ok()?.ms),
        "uftns" => Some(text.strip_suffix("FTNS")?.trim().parse::<mesh30k_ledger::types::Uftns>().ok()?.0),
        _ => None,
    })
}

fn show(session: &Session, proposal: ProposalId) -> Result<()> {
    let row = session.client()?.proposal(proposal)?;
    if session.wants_json() {
        return json(&row);
    }
    line(format!("proposal {}  {}  {}", row.proposal, row.status, row.title));
    for change in &row.changes {
        line(format!("  {change}"));
    }
    if let Some(reason) = &row.reason {
        line(format!("  {reason}"));
    }
    line(if row.has_equal_votes {
        format!("  votes: yes {}  no {}  abstain {}  of {}", row.yes, row.no, row.abstain, row.total)
    } else {
        let [yes, no, abstain, veto, total] = [row.yes, row.no, row.abstain, row.veto, row.total].map(ftns);
        format!("  voting power: yes {yes}  no {no}  abstain {abstain}  veto {veto}  of {total} FTNS")
    });
    Ok(())
}

fn votes(session: &Session, proposal: ProposalId, choices: &[Choice]) -> Result<()> {
    let mut votes: Vec<BallotRow> = session.client()?.get(&format!("/v1/proposals/{proposal}/votes"))?;
    let cast = votes.len();
    votes.retain(|vote| choices.is_empty() || vote.choice.parse().is_ok_and(|choice| choices.contains(&choice)));
    votes.sort_by_key(|vote| std::cmp::Reverse(vote.weight));
    if session.wants_json() {
        return json(&votes);
    }
    if session.members().is_empty() {
        line(format!("proposal {proposal}: {} of {cast} votes", votes.len()));
    } else {
        line(format!("proposal {proposal}: {cast} of {} members voted", session.client()?.proposal(proposal)?.total));
    }
    if votes.is_empty() {
        return Ok(());
    }
    let (client, names) = (session.client()?, session.names());
    if client.proposal(proposal)?.has_equal_votes {
        let MemberList { members, .. } = client.get("/v1/members")?;
        let name_of = |account| match members.iter().find(|member| member.account == account) {
            Some(member) => member.name.to_string(),
            None => names.of(&account),
        };
        table(
            &["vote", "member"],
            &[],
            votes.into_iter().map(|vote| vec![vote.choice, name_of(vote.account)]).collect(),
        );
    } else {
        let rows = votes.into_iter().map(|vote| vec![vote.choice, ftns(vote.weight), names.of(&vote.account)]);
        table(&["vote", "FTNS", "account"], &[1], rows.collect());
    }
    Ok(())
}

fn list(session: &Session) -> Result<()> {
    let rows = session.client()?.proposals()?;
    if session.wants_json() {
        return json(&rows);
    }
    let rows = rows
        .into_iter()
        .map(|row| vec![row.proposal.to_string(), row.status, row.title, row.changes.join(", ")])
        .collect();
    table(&["proposal", "status", "title", "changes"], &[0], rows);
    Ok(())
}

fn parameters(session: &Session) -> Result<()> {
    let rows = session.client()?.parameters()?;
    if session.wants_json() {
        return json(&rows);
    }
    let rows = rows.into_iter().map(|row| {
        // Always show the plain number too, because proposals accept only plain numbers.
        let is_span = row.name.ends_with("_ms");
        let shown = |value: u64| {
            if is_span && value >= 1_000 { format!("{value} ({})", SpanMs(value)) } else { value.to_string() }
        };
        let bound = |value: u64| if is_span { SpanMs(value).to_string() } else { value.to_string() };
        vec![row.name, shown(row.value), bound(row.min), bound(row.max)]
    });
    table(&["parameter", "value", "min", "max"], &[1, 2, 3], rows.collect());
    Ok(())
}
