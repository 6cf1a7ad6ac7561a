//! `mesh30k gov list` and `mesh30k gov info`: tables of the governance state.

use std::cmp::Reverse;

use anyhow::{Context as _, Result};
use clap::Args;
use mesh30k_api::parameters::ParameterRow;
use mesh30k_api::proposals::{
    PAGE_DEFAULT, PAGE_MAX, ProposalRow, ProposalsQuery, VOTES_MAX, VoterRow, status_word,
    voter_list,
};
use mesh30k_api::routes;
use mesh30k_ledger::features::governance::{Choice, ProposalStatus};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{AccountId, ProposalId};
use mesh30k_terminal::{Line, grouped, or_dash, percent, utc};

use crate::output::note;
use crate::parameter_values;
use crate::render::Output;
use crate::screen::field;
use crate::session::Session;
use crate::units::ftns;
use crate::voters::Voters;

/// Arguments of `mesh30k gov list`.
#[derive(Args)]
pub(crate) struct ListArgs {
    /// List only proposals that are open, queued or on trial in a canary, best supported first.
    #[arg(long)]
    unsettled: bool,
    /// List only open proposals that need your vote, best supported first.
    #[arg(long)]
    needs_vote: bool,
    /// Account whose votes are shown; can be repeated [default: the keys `node` and `operator`]
    #[arg(long)]
    account: Vec<String>,
    /// List only proposals with a lower ID.
    #[arg(long, value_name = "PROPOSAL")]
    before: Option<ProposalId>,
    /// Skip this number of proposals, with --unsettled or --needs-vote.
    #[arg(long, value_name = "N", default_value_t = 0)]
    offset: usize,
    /// Maximum number of proposals to list.
    #[arg(long, short = 'n', value_name = "N", default_value_t = PAGE_DEFAULT)]
    #[arg(value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=PAGE_MAX as u64))]
    limit: usize,
}

impl ListArgs {
    pub(super) fn run(self, session: &Session) -> Result<Output> {
        let Self {
            unsettled,
            needs_vote,
            account,
            before,
            offset,
            limit,
        } = self;

        let own = Voters::named_or_own(session, &account)?;
        let voters = Some(voter_list(&own.accounts()));
        let before = before.map(|id| id.0);
        let limit = Some(limit);
        let page = session
            .client()?
            .call(routes::PROPOSALS.query(&ProposalsQuery {
                before,
                limit,
                unsettled,
                offset,
                voters,
                needs_vote,
            }))?;

        let mut out = Output::new(&page);
        let Some(last) = page.proposals.last() else {
            out.line(if needs_vote {
                "No proposal needs your vote."
            } else {
                "No proposals."
            });
            return Ok(out);
        };

        let names = session.names();
        let name = |account: &AccountId| {
            own.display_name(account)
                .map_or_else(|| names.of(account), str::to_owned)
        };
        let headings = [
            "proposal",
            "status",
            "your vote",
            "until",
            "turnout",
            "title",
            "changes",
        ];
        out.table(
            &headings,
            &[0, 4],
            page.proposals
                .iter()
                .map(|row| proposal_cells(row, &name))
                .collect(),
        );

        if let Some(row) = page
            .proposals
            .iter()
            .find(|row| row.voters.iter().any(has_not_voted))
        {
            let id = row.proposal;
            out.hint(format_args!(
                "Proposal {id} needs your vote. To read it and vote, run: mesh30k gov show {id}"
            ));
        }
        if page.more > 0 {
            let next = if unsettled || needs_vote {
                format!("--offset {}", offset + page.proposals.len())
            } else {
                format!("--before {}", last.proposal)
            };
            out.hint(format_args!(
                "{} more; add {next} for the next page.",
                grouped(page.more)
            ));
        }

        Ok(out)
    }
}

/// Returns whether an account has voting power and has not voted, directly or through a delegate.
fn has_not_voted(voter: &VoterRow) -> bool {
    voter.choice.is_none() && voter.power.is_some_and(|power| power > 0)
}

/// Describes how the user's accounts voted. The accounts are named only if there are several.
fn own_votes(row: &ProposalRow, name: &dyn Fn(&AccountId) -> String) -> String {
    let mut votes = Vec::new();
    for voter in &row.voters {
        let vote = match (voter.choice, &voter.delegate) {
            (Some(choice), Some(delegate)) => format!("{choice} through {}", name(delegate)),
            (Some(choice), None) => choice.to_string(),
            (None, _) if has_not_voted(voter) => "not voted".to_owned(),
            (None, _) => continue,
        };
        votes.push(if row.voters.len() > 1 {
            format!("{}: {vote}", name(&voter.account))
        } else {
            vote
        });
    }
    or_dash((!votes.is_empty()).then(|| votes.join(", ")))
}

fn proposal_cells(row: &ProposalRow, name: &dyn Fn(&AccountId) -> String) -> Vec<String> {
    let until = match row.status {
        ProposalStatus::Active => Some(row.voting_ends),
        ProposalStatus::Queued => row.executes_at,
        _ => None,
    };
    let turnout = percent(row.tally.turnout(), row.total_power);
    let until = or_dash(until.map(utc));
    let status = status_word(row.status).to_owned();
    let changes = row.changes.join(", ");
    vec![
        row.proposal.to_string(),
        status,
        own_votes(row, name),
        until,
        turnout,
        row.title.clone(),
        changes,
    ]
}

pub(super) fn votes(session: &Session, proposal: ProposalId, choices: &[Choice]) -> Result<Output> {
    let client = session.client()?;
    let mut votes = client.call(routes::PROPOSAL_VOTES.at(&proposal))?;
    let cast = votes.len();
    if cast >= VOTES_MAX {
        note(format_args!(
            "The node lists only the first {} votes, in order of address.",
            grouped(VOTES_MAX as u64)
        ));
    }

    votes.retain(|vote| choices.is_empty() || choices.contains(&vote.choice));
    votes.sort_by_key(|vote| Reverse(vote.power.or(vote.power_at_vote)));

    let mut out = Output::new(&votes);
    let row = client.proposal(proposal)?.row;
    let names = session.names();
    out.line(if row.has_equal_votes {
        format!(
            "proposal {proposal}: {cast} of {} members voted",
            row.total_power
        )
    } else {
        format!("proposal {proposal}: {} of {cast} votes", votes.len())
    });
    if votes.is_empty() {
        return Ok(out);
    }

    let votes = votes
        .into_iter()
        .map(|vote| (vote.choice.to_string(), names.of(&vote.account), vote));
    if row.has_equal_votes {
        let rows = votes.map(|(choice, name, vote)| vec![choice, name, vote.reason]);
        out.table(&["vote", "member", "reason"], &[], rows.collect());
    } else {
        let rows = votes.map(|(choice, name, vote)| {
            let power = vote.power.or(vote.power_at_vote);
            vec![choice, or_dash(power.map(ftns)), name, vote.reason]
        });
        out.table(
            &["vote", "own FTNS", "account", "reason"],
            &[1],
            rows.collect(),
        );
    }
    Ok(out)
}

pub(super) fn parameters(session: &Session, name: Option<Parameter>) -> Result<Output> {
    let rows = session.client()?.parameters()?;
    if let Some(parameter) = name {
        let row = rows.iter().find(|row| row.name == parameter.name());
        let row = row.with_context(|| {
            format!("the node does not know the parameter {parameter}; update the node")
        })?;
        let mut out = Output::new(row);
        out.line(parameter);
        out.styled(explain(parameter, row, mesh30k_terminal::columns()));
        return Ok(out);
    }

    let mut out = Output::new(&rows);
    let cells = rows.into_iter().map(|row| {
        vec![
            row.name,
            row.readable,
            row.track.to_string(),
            row.description,
        ]
    });
    out.table(
        &["parameter", "value", "track", "description"],
        &[1],
        cells.collect(),
    );

    out.hint("For a parameter's range, run: mesh30k gov info parameters NAME");
    Ok(out)
}

fn explain(parameter: Parameter, row: &ParameterRow, columns: usize) -> Vec<Line> {
    let readable = |value| parameter.format_value(value);
    let plain = row.value.to_string();
    let fields = [
        ("meaning", Some(row.description.clone())),
        (
            "value",
            Some(if row.readable == plain {
                plain
            } else {
                format!("{} ({plain})", row.readable)
            }),
        ),
        (
            "range",
            Some(format!("{} to {}", readable(row.min), readable(row.max))),
        ),
        (
            "floor",
            row.floor
                .map(|floor| format!("{}, fixed by the genesis", readable(floor))),
        ),
        ("track", Some(row.track.to_string())),
        ("topic", Some(row.topic.to_string())),
        (
            "canary",
            row.is_tunable
                .then(|| "can be tried on some sectors first, with --canary".to_owned()),
        ),
    ];

    fields
        .into_iter()
        .flat_map(|(name, text)| field(name, &text.unwrap_or_default(), columns))
        .collect()
}

pub(super) fn constitution(session: &Session) -> Result<Output> {
    let answer = session.client()?.call(routes::CONSTITUTION)?;
    let mut out = Output::new(&answer);
    out.table(
        &["fixed limit", "value"],
        &[1],
        parameter_values::limits(&answer.constitution),
    );
    out.line(format!(
        "The ordinary track may still pay {}; more needs two thirds.",
        answer.treasury_allowance_uftns
    ));
    Ok(out)
}

pub(super) fn roles(session: &Session) -> Result<Output> {
    let rows = session.client()?.call(routes::ROLES)?;
    let mut out = Output::new(&rows);
    if rows.is_empty() {
        out.line("No account holds a role.");
        return Ok(out);
    }
    let names = session.names();
    let cells = rows.into_iter().map(|row| {
        let term = row.consecutive_terms.to_string();
        let until = or_dash(row.until.map(utc));
        vec![
            row.role.to_string(),
            names.of(&row.account),
            or_dash(row.node),
            term,
            until,
        ]
    });
    out.table(
        &["role", "account", "node", "term", "until"],
        &[2, 3],
        cells.collect(),
    );
    Ok(out)
}

pub(super) fn policy(session: &Session) -> Result<Output> {
    let denials = session.client()?.call(routes::POLICY)?;
    let mut out = Output::new(&denials);
    if denials.is_empty() {
        out.line("Nothing is denied.");
        return Ok(out);
    }
    let cells = denials.iter().map(|denial| {
        let by = if denial.is_provisional {
            "guardians, until the vote ends"
        } else {
            "vote"
        };
        vec![
            denial.target.to_string(),
            denial.proposal.to_string(),
            utc(denial.since),
            by.to_owned(),
        ]
    });
    out.table(
        &["denied", "proposal", "since", "by"],
        &[1],
        cells.collect(),
    );
    Ok(out)
}
