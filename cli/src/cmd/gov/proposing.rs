//! The steps that all proposing commands share, and `mesh30k gov simulate`.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use mesh30k_api::proposals::{ProposalEffects, ProposalSimulation, status_word, threshold};
use mesh30k_api::routes;
use mesh30k_api::transactions::TransactionRow;
use mesh30k_ledger::features::governance::{
    ElectedRole, MAX_DESCRIPTION_BYTES, MAX_TITLE_BYTES, ProposalKind, ProposalStatus, Rules,
    SeatChange,
};
use mesh30k_ledger::operation::{EnactProposal, Operation, Propose};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::{ProposalId, SpanMs, TimeMs, visible};
use mesh30k_terminal::or_dash;
use mesh30k_text::CommandLine;

use crate::exit::{RefusedError, UsageError};
use crate::output::note;
use crate::parameter_values;
use crate::render::{Output, emit};
use crate::seat_risk::Consent;
use crate::session::{NODE_KEY, Session};
use crate::when::When;

/// The options of every proposing command.
#[derive(Args)]
pub(crate) struct Details {
    /// Explanation for the voters, recorded permanently on the ledger.
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Read the explanation from this file.
    #[arg(long, value_name = "FILE", conflicts_with = "description")]
    description_file: Option<PathBuf>,
    /// Execute no earlier than this time, such as 2027-03-01T08:00Z or +14d
    /// [default: when the timelock ends]
    #[arg(long, value_name = "TIME")]
    not_before: Option<When>,
    /// Key that submits the proposal and pays the deposit.
    #[arg(long, default_value = NODE_KEY)]
    key: String,
}

/// The options of a proposing command that has a default title.
#[derive(Args)]
pub(crate) struct Proposer {
    /// One-line title of the proposal [default: a description of the change]
    #[arg(long)]
    title: Option<String>,
    #[command(flatten)]
    details: Details,
}

impl Details {
    /// Returns the options for a proposal whose description the node wrote.
    pub(super) const fn described(description: String, key: String) -> Self {
        Self {
            description: Some(description),
            description_file: None,
            not_before: None,
            key,
        }
    }

    /// Simulates a proposal and submits it.
    pub(super) fn open(
        &self,
        session: &Session,
        title: String,
        kind: ProposalKind,
    ) -> Result<Output> {
        let Some(row) = self.submit(session, title, kind)? else {
            return Ok(Output::empty());
        };
        self.opened(session, &row)
    }

    /// Previews and submits the proposal. Returns `None` if nothing was sent; see
    /// [`Session::submit`].
    fn submit(
        &self,
        session: &Session,
        title: String,
        kind: ProposalKind,
    ) -> Result<Option<TransactionRow>> {
        let description = match &self.description_file {
            Some(path) => {
                mesh30k_text::read(path, MAX_DESCRIPTION_BYTES as u64)?.replace("\r\n", "\n")
            }
            None => self.description.clone().unwrap_or_default(),
        };
        check_length("title", &title, 1, MAX_TITLE_BYTES)?;
        check_length("description", &description, 0, MAX_DESCRIPTION_BYTES)?;
        let not_before = self
            .not_before
            .map(|when| earliest_execution(session, when))
            .transpose()?;

        let effects = effects(session.client()?.simulate_proposal(kind.clone())?)?;
        // `note` keeps line breaks, and a change can contain untrusted text.
        for text in &preview(session, &effects) {
            note(visible(text));
        }

        let propose = Operation::Propose(Propose {
            title,
            description,
            kind,
            not_before,
        });
        session.refuse_if_rejected(&self.key, &propose)?;
        session.submit(&self.key, propose)
    }

    fn opened(&self, session: &Session, row: &TransactionRow) -> Result<Output> {
        let id = row.created.join(", ");
        let mut out = Output::new(row);
        out.line(format!(
            "proposed {id}: final in block {}; voting is open",
            or_dash(row.height)
        ));
        out.hint(format_args!(
            "Proposing is not voting. To vote, run: mesh30k gov vote {id} yes {}",
            CommandLine::new("--key").arg(session.key_name(&self.key)?)
        ));
        Ok(out)
    }
}

impl Proposer {
    /// Opens a proposal. It has the title `summary` unless the user gave one.
    pub(super) fn propose(
        self,
        session: &Session,
        summary: String,
        kind: ProposalKind,
    ) -> Result<Output> {
        self.details
            .open(session, self.title.unwrap_or(summary), kind)
    }

    /// Like [`Self::propose`], and then sends the proposer's signal, as a guardian, to enact the
    /// proposal.
    pub(super) fn propose_and_enact(
        self,
        session: &Session,
        summary: String,
        kind: ProposalKind,
    ) -> Result<Output> {
        let key = &self.details.key;
        let account = session.account(&self.details.key)?;
        ensure!(
            session
                .client()?
                .call(routes::ROLES)?
                .iter()
                .any(|row| row.role == ElectedRole::Guardian && row.account == account),
            RefusedError(format!(
                "key {key} is not a guardian; omit --emergency, or see `mesh30k gov info roles`"
            ))
        );

        let Some(row) = self
            .details
            .submit(session, self.title.unwrap_or(summary), kind)?
        else {
            note(
                "Once the proposal is open, each guardian runs `mesh30k gov signal enact` with its \
                 ID.",
            );
            return Ok(Output::empty());
        };
        emit(self.details.opened(session, &row)?)?;

        let proposal: ProposalId = row
            .created
            .concat()
            .parse()
            .context("the node did not name the new proposal")?;

        let signalled = session.submit(key, Operation::EnactProposal(EnactProposal { proposal }));
        if signalled.is_err() {
            note(format_args!(
                "Proposal {proposal} stays open, but sending your signal to enact it failed."
            ));
        }
        if let Some(row) = signalled? {
            note(row.outcome.unwrap_or_default());
            note(format_args!(
                "The other guardians add their signals with: mesh30k gov signal enact {proposal} \
                 --key KEY"
            ));
        }

        Ok(Output::empty())
    }
}

/// Resolves `--not-before`. A time in the past is refused, because the proposal would execute
/// earlier than intended.
fn earliest_execution(session: &Session, when: When) -> Result<TimeMs> {
    let now = session.now()?;
    let time = when.resolve_at(now);
    ensure!(
        time >= now,
        UsageError(format!(
            "--not-before is {time}, which is in the past; it is now {now}"
        ))
    );
    Ok(time)
}

fn check_length(
    what: &str,
    text: &str,
    min_bytes: usize,
    max_bytes: usize,
) -> Result<(), UsageError> {
    if (min_bytes..=max_bytes).contains(&text.len()) {
        return Ok(());
    }
    Err(UsageError(format!(
        "the {what} has {} bytes; it must have {min_bytes} to {max_bytes}",
        text.len()
    )))
}

fn effects(simulation: ProposalSimulation) -> Result<ProposalEffects, RefusedError> {
    match simulation {
        ProposalSimulation::Succeeds(effects) => Ok(effects),
        ProposalSimulation::Fails { reason, .. } => {
            Err(RefusedError(format!("this proposal would fail: {reason}")))
        }
    }
}

/// Describes the changes and their risks.
fn consequences(effects: &ProposalEffects) -> Vec<String> {
    let mut lines: Vec<String> = effects
        .changes
        .iter()
        .map(|change| format!("Change: {change}"))
        .collect();
    lines.extend(
        effects
            .warnings
            .iter()
            .map(|warning| format!("Warning: {warning}")),
    );
    if !effects.conflicts.is_empty() {
        let ids: Vec<String> = effects.conflicts.iter().map(u64::to_string).collect();
        lines.push(format!(
            "Warning: these unsettled proposals change the same thing: {}",
            ids.join(", ")
        ));
    }
    lines
}

/// Describes the changes, and the rules under which a new proposal would open.
fn preview(session: &Session, effects: &ProposalEffects) -> Vec<String> {
    let Rules {
        quorum_ppm,
        voting_ms,
        timelock_ms,
    } = &effects.rules;
    let track = effects.track;
    let quorum = Parameter::QuorumPpm.format_value(*quorum_ppm);
    let mut lines = consequences(effects);
    lines.push(format!(
        "Track: {track}, which needs {}, and a turnout of {quorum}.",
        threshold(track)
    ));

    lines.push(match effects.deciding_voter {
        Some(account) => format!(
            "Voters: {} decides, because the others cannot reach that turnout without its vote.",
            session.names().of(&account)
        ),
        None if session.members().is_empty() => {
            "Voters: every account, in proportion to its FTNS.".to_owned()
        }
        None => "Voters: every member has one vote.".to_owned(),
    });

    let early_end = if effects.ends_early {
        " A vote ends as soon as its result is certain."
    } else {
        ""
    };
    lines.push(format!(
        "Timing: voting lasts {}, and the timelock {}.{early_end}",
        SpanMs(*voting_ms),
        SpanMs(*timelock_ms)
    ));

    let deposit = effects.deposit_uftns;
    lines.push(if deposit.is_zero() {
        "Deposit: none, so a defeat costs nothing.".to_owned()
    } else {
        format!(
            "Deposit: {deposit}. You lose it if the turnout is too low, or if less than a tenth of \
             the votes are yes."
        )
    });
    lines
}

pub(super) fn simulate(session: &Session, subject: &[String]) -> Result<Output> {
    let client = session.client()?;
    let existing = match subject {
        [only] => only.parse::<ProposalId>().ok(),
        _ => None,
    };
    let kind = match existing {
        Some(id) => {
            let detail = client.proposal(id)?;
            let status = detail.row.status;
            if !matches!(
                status,
                ProposalStatus::Active | ProposalStatus::Queued | ProposalStatus::Canary
            ) {
                note(format_args!(
                    "Proposal {id} is {}. This simulates proposing the same change again.",
                    status_word(status)
                ));
            }
            detail.kind
        }
        None => {
            let changes = subject.iter().map(|text| {
                parameter_values::change(text).map_err(|error| UsageError(error.to_string()))
            });
            ProposalKind::Parameter(changes.collect::<Result<_, _>>()?)
        }
    };

    let mut simulation = client.simulate_proposal(kind)?;

    // An existing proposal does not conflict with itself.
    if let ProposalSimulation::Succeeds(effects) = &mut simulation {
        effects
            .conflicts
            .retain(|id| Some(ProposalId(*id)) != existing);
    }

    let mut out = Output::new(&simulation);
    match effects(simulation) {
        // An existing proposal keeps the rules under which it opened.
        Ok(effects) if existing.is_some() => out.lines(consequences(&effects)),
        Ok(effects) => out.lines(preview(session, &effects)),
        Err(error) => out.fail(error),
    }
    Ok(out)
}

pub(super) fn revert(
    session: &Session,
    proposal: ProposalId,
    consent: &Consent,
    by: Proposer,
) -> Result<Output> {
    let detail = session.client()?.proposal(proposal)?;
    let undo = detail.undo.ok_or_else(|| {
        RefusedError(match detail.row.status {
            ProposalStatus::Executed => {
                format!("proposal {proposal} replaced no value that a vote can restore")
            }
            status => format!(
                "proposal {proposal} is {}; only a proposal in effect can be reverted",
                status_word(status)
            ),
        })
    })?;
    if let ProposalKind::Seat(SeatChange { node, key: None }) = undo {
        consent.ask(session, node)?;
    }
    by.propose(session, format!("revert proposal {proposal}"), undo)
}
