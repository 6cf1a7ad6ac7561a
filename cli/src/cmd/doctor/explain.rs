//! `mesh30k doctor TOPIC`: asks the node to explain a problem, and prints the causes and supporting
//! facts.

use anyhow::{Result, bail, ensure};
use clap::ValueEnum;
use mesh30k_api::diagnosis::{Diagnosis, LateParams, NoWorkParams, Severity, VoteParams};
use mesh30k_api::routes;
use mesh30k_ledger::types::TxId;
use mesh30k_terminal::{Line, Tone};

use crate::cmd::event::id::EventPrefix;
use crate::exit::UsageError;
use crate::render::Output;
use crate::screen;
use crate::session::{NODE_KEY, Session};

/// A question that the node can answer.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Topic {
    /// Why this node is not ready
    NotReady,
    /// Why this node's agents, or the one that you name, get no tasks
    NoWork,
    /// Why this node was not paid, and which payments are pending
    Unpaid,
    /// Why agents were late for an event, by default the latest; only the node that started it
    /// reports on all agents
    Late,
    /// Whether a vote on a proposal counted, and what the proposal needs to pass
    Vote,
    /// What happened to a transaction, and whether to resend it
    #[value(alias = "tx")]
    Transaction,
}

impl Topic {
    /// Returns the node's explanation. Fails with a usage error if `subject` or `voter` does not
    /// fit the topic.
    pub(super) fn explain(
        self,
        session: &Session,
        subject: Option<&str>,
        voter: Option<&str>,
    ) -> Result<Output> {
        ensure!(
            voter.is_none() || self == Self::Vote,
            UsageError("--account applies only to the topic `vote`".into())
        );

        let why = match (self, subject) {
            (Self::NotReady, None) => session.client()?.call(routes::WHY_NOT_READY)?,
            (Self::NoWork, agent) => {
                let query = NoWorkParams {
                    agent: agent.map(str::to_owned),
                };
                session.client()?.call(routes::WHY_NO_WORK.query(&query))?
            }
            (Self::Unpaid, None) => session.client()?.call(routes::WHY_UNPAID)?,
            (Self::Late, None) => session.client()?.call(routes::WHY_LATE)?,
            (Self::Late, Some(event)) => {
                let event: EventPrefix = UsageError::parse("event ID", event)?;
                let client = session.client()?;
                let event = Some(event.resolve(&client)?);
                client.call(routes::WHY_LATE.query(&LateParams { event }))?
            }
            (Self::Vote, Some(proposal)) => {
                let query = VoteParams {
                    proposal: UsageError::parse("proposal ID", proposal)?,
                    account: session.account(voter.unwrap_or(NODE_KEY))?,
                };
                session.client()?.call(routes::WHY_VOTE.query(&query))?
            }
            (Self::Transaction, Some(id)) => {
                let id: TxId = UsageError::parse("transaction ID", id)?;
                session.client()?.call(routes::WHY_TRANSACTION.at(&id))?
            }
            (Self::Vote, None) => bail!(UsageError(
                "add the proposal's ID; `mesh30k gov list` shows it".into()
            )),
            (Self::Transaction, None) => {
                bail!(UsageError(
                    "add the transaction's ID; `mesh30k wallet history` shows it".into()
                ))
            }
            (Self::NotReady | Self::Unpaid, Some(extra)) => {
                bail!(UsageError(format!(
                    "this topic takes no ID; remove `{extra}`"
                )))
            }
        };

        let mut out = Output::new(&why);
        out.styled(lines(&why, screen::columns()));
        Ok(out)
    }
}

fn lines(why: &Diagnosis, columns: usize) -> Vec<Line> {
    let mut lines = Vec::new();
    for (index, finding) in why.findings.iter().enumerate() {
        let head = match (index, finding.severity != Severity::Ok) {
            (0, true) => screen::label(Tone::Warn, "because"),
            (_, true) => screen::label(Tone::Warn, "and"),
            (0, false) => screen::label(Tone::Good, "no fault"),
            (_, false) => screen::label(Tone::Dim, "note"),
        };
        let tone = if index == 0 {
            Tone::Strong
        } else {
            Tone::Plain
        };
        lines.extend(head.paragraph(tone, &finding.description(), columns));
        lines.extend(screen::remedy_lines(finding, columns));
    }

    lines.extend(screen::label(Tone::Dim, "source").paragraph(Tone::Dim, &why.source, columns));
    lines
}
