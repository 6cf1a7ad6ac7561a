//! `mesh30k gov delegate`, and the arguments of the other writes that open no proposal.

use anyhow::{Result, bail};
use clap::{Args, ValueEnum};
use mesh30k_api::routes;
use mesh30k_ledger::features::governance::{ProposalStatus, Topic, Track};
use mesh30k_ledger::operation::{DelegateVotes, Operation};
use mesh30k_ledger::types::ProposalId;
use mesh30k_terminal::or_dash;

use crate::exit::UsageError;
use crate::render::Output;
use crate::session::{NODE_KEY, OPERATOR_KEY, Session};
use crate::voters::Voters;

/// The key of a command that opens no proposal.
#[derive(Args)]
pub(crate) struct Signer {
    /// Key to sign with.
    #[arg(long, default_value = NODE_KEY)]
    pub(super) key: String,
}

/// What a guardian can signal for.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum GuardianAction {
    /// Cancel a queued proposal
    Cancel,
    /// Put a proposed freeze or denial in force at once
    Enact,
}

/// Arguments of `mesh30k gov withdraw` and `mesh30k gov signal`.
#[derive(Args)]
pub(crate) struct OnProposal {
    /// Proposal ID.
    pub(super) proposal: ProposalId,
    #[command(flatten)]
    pub(super) by: Signer,
}

/// Returns the key of a vote without `--key`. Fails if that would leave the voting power of the
/// user's operator key unused.
pub(super) fn default_key(session: &Session, proposal: ProposalId) -> Result<&'static str> {
    let voters = Voters::own(session);
    if voters.0.iter().all(|(name, _)| name == NODE_KEY) {
        return Ok(NODE_KEY);
    }

    let client = session.client()?;
    let row = client.proposal_for(proposal, &voters.accounts())?.row;
    let mut choices = Vec::new();
    let mut has_operator_power = false;
    for voter in &row.voters {
        if let (Some(name), Some(power @ 1..)) = (voters.name(&voter.account), voter.power) {
            has_operator_power |= name == OPERATOR_KEY;
            choices.push(format!("--key {name} ({})", row.format_power(power)));
        }
    }
    if has_operator_power {
        bail!(UsageError(format!(
            "your key {OPERATOR_KEY} has voting power, so nothing was signed; vote with {}",
            choices.join(" or ")
        )));
    }
    Ok(NODE_KEY)
}

/// Sends a guardian's signal to cancel or enact a proposal, and reports whether the proposal is now
/// canceled or in force.
pub(super) fn signal(
    session: &Session,
    proposal: ProposalId,
    by: &Signer,
    op: Operation,
) -> Result<Output> {
    let mut out = session.execute(&by.key, op)?;
    if session.is_dry_run() || session.is_offline() {
        return Ok(out);
    }

    // The signal is already on the ledger, so a failed lookup must not fail the command.
    let Ok(detail) = session.client()?.proposal(proposal) else {
        return Ok(out);
    };
    match detail.row.status {
        ProposalStatus::Canceled => out.hint(format_args!("Proposal {proposal} is canceled.")),
        ProposalStatus::Active if detail.row.track == Track::Emergency => {
            out.hint(format_args!(
                "Proposal {proposal} is in force now. It lapses unless the vote passes."
            ));
        }
        _ => {}
    }
    Ok(out)
}

/// Delegates to the account called `delegate`, or revokes the delegation if it is `None`.
pub(super) fn delegate(
    session: &Session,
    delegate: Option<&str>,
    topic: Option<Topic>,
    by: &Signer,
) -> Result<Output> {
    let to = delegate.map(|name| session.account(name)).transpose()?;
    let topics = match topic {
        Some(topic) => format!("the topic {topic}"),
        None => "all topics".to_owned(),
    };
    let message = match delegate {
        Some(name) => format!("delegated {topics} to {name}"),
        None => format!("revoked the delegation of {topics}"),
    };
    session.done(
        &by.key,
        Operation::DelegateVotes(DelegateVotes { to, topic }),
        &message,
    )
}

pub(super) fn delegations(session: &Session, account: &str) -> Result<Output> {
    let answer = session
        .client()?
        .call(routes::DELEGATIONS.at(&session.account(account)?))?;
    let mut out = Output::new(&answer);

    let names = session.names();
    let rows = answer.topics.iter().map(|row| {
        let more = if row.has_more_delegators {
            " and more"
        } else {
            ""
        };
        let delegators = (!row.delegators.is_empty()).then(|| names.of_all(&row.delegators) + more);
        vec![
            row.topic.to_string(),
            or_dash(row.delegate.map(|delegate| names.of(&delegate))),
            or_dash(delegators),
        ]
    });

    out.table(&["topic", "delegate", "delegators"], &[], rows.collect());
    Ok(out)
}
