//! The dashboard's governance commands: proposing, voting and delegating.

use std::fmt::Display;
use std::str::FromStr;

use mesh30k_api::proposals::{ProposalSimulation, threshold};
use mesh30k_api::signer::{Outcome, ProposedChange};
use mesh30k_ledger::features::governance::{ProposalKind, Topic, TreasuryPayment};
use mesh30k_ledger::operation::{DelegateVotes, Operation, Propose, Vote};
use mesh30k_ledger::types::{AccountId, SpanMs, visible};

use super::{FINAL_TIMEOUT, Result, Signer, SignerError, Step, block};
use crate::journal::{Journal, Repeat};
use crate::parameter_values;
use crate::transaction_file::DraftOptions;

impl Signer {
    pub(super) fn propose(
        &self,
        title: String,
        description: String,
        change: ProposedChange,
        step: Step,
    ) -> Result<Outcome> {
        let kind = kind_of(change)?;
        self.check_kind(&kind, "mesh30k gov propose --help")?;
        let effects = match self.wallet.client().simulate_proposal(kind.clone())? {
            ProposalSimulation::Succeeds(effects) => effects,
            ProposalSimulation::Fails { reason, .. } => return Err(SignerError::Invalid(reason)),
        };

        let mut lines = effects.changes;
        lines.extend(
            effects
                .warnings
                .iter()
                .map(|warning| format!("Warning: {warning}")),
        );
        lines.extend(
            effects
                .conflicts
                .iter()
                .map(|other| format!("Proposal {other} changes the same thing.")),
        );

        let track = effects.track;
        let voting = SpanMs(effects.rules.voting_ms);
        let limit = if effects.ends_early { "at most " } else { "" };
        lines.push(format!(
            "Voting lasts {limit}{voting}. The {track} track needs the quorum and {}.",
            threshold(track)
        ));
        if !effects.deposit_uftns.is_zero() {
            lines.push(format!(
                "Key {} deposits up to {}. The deposit is refunded only if the quorum is met and a \
                 tenth of the votes are yes.",
                self.name, effects.deposit_uftns
            ));
        }

        let op = Operation::Propose(Propose {
            title,
            description,
            kind,
            not_before: None,
        });
        self.transact(op, lines, "Opened proposal", step)
    }

    pub(super) fn vote(&self, vote: Vote, step: Step) -> Result<Outcome> {
        let name = &self.name;
        let choice = vote.choice;
        let proposal = vote.proposal;
        let detail = self.wallet.client().proposal(proposal)?;
        self.check_kind(
            &detail.kind,
            &format!("mesh30k gov vote {proposal} {choice}"),
        )?;
        let mut lines = detail.row.changes;
        lines.push(format!(
            "Key {name} votes {choice} on proposal {proposal}. You can change the vote until \
             voting ends."
        ));
        self.transact(
            Operation::Vote(vote),
            lines,
            &format!("Voted {choice} on proposal {proposal}"),
            step,
        )
    }

    /// Delegates to the address `to`, or revokes the delegation if it is `None`.
    pub(super) fn delegate(
        &self,
        to: Option<&str>,
        topic: Option<Topic>,
        step: Step,
    ) -> Result<Outcome> {
        let name = &self.name;
        let to = to.map(parse::<AccountId>).transpose()?;
        let topics = match topic {
            Some(topic) => format!("the topic {topic}"),
            None => "all topics".to_owned(),
        };
        let (preview, done) = match to {
            Some(to) => (
                format!("{to} votes for key {name} on {topics}, unless {name} votes."),
                "Delegated",
            ),
            None => (
                format!("No delegate votes for key {name} on {topics} any more."),
                "Revoked the delegation",
            ),
        };

        self.transact(
            Operation::DelegateVotes(DelegateVotes { to, topic }),
            vec![preview],
            done,
            step,
        )
    }

    /// In a private mesh, refuses a non-routine change and refers the user to the CLI, because one
    /// vote there can decide a proposal immediately.
    fn check_kind(&self, kind: &ProposalKind, command: &str) -> Result<()> {
        if is_routine(kind) || !self.wallet.client().status()?.kind.is_membership_closed() {
            return Ok(());
        }
        Err(SignerError::NeedsCli(command.to_owned()))
    }

    /// Simulates `op`, so that a rejection costs no fee. Then returns `preview` with the fee, or
    /// executes `op`.
    fn transact(
        &self,
        op: Operation,
        mut preview: Vec<String>,
        done: &str,
        step: Step,
    ) -> Result<Outcome> {
        let client = self.wallet.client();
        let account = self.wallet.row()?;
        let options = DraftOptions {
            valid_ms: None,
            nonce: Some(account.next_nonce),
        };
        let simulated = self.draft(op.clone(), options)?.simulate(client)?;
        if !simulated.succeeded {
            return Err(SignerError::Invalid(simulated.outcome));
        }

        if step == Step::Preview {
            if !simulated.fee_uftns.is_zero() {
                preview.push(format!("The fee is {}.", simulated.fee_uftns));
            }
            preview.extend(
                self.open_files
                    .iter()
                    .flat_map(|files| files.superseded_by_next(client, account.account)),
            );
            return Ok(preview
                .iter()
                .map(|line| visible(line))
                .collect::<Vec<_>>()
                .join("\n")
                .into());
        }

        let repeat = if step == Step::ExecuteAgain {
            Repeat::Again
        } else {
            Repeat::RefuseEvenRunning
        };
        let journal = Journal::of(
            &self.journals,
            self.wallet.context().genesis,
            self.wallet.account(),
        );
        let executed = journal.execute(&self.wallet, op, &repeat, FINAL_TIMEOUT)?;
        // The command has succeeded. A record that stays only makes an equal command ask first.
        drop(executed.claim.release());

        let row = executed.row;
        let created: String = row.created.iter().map(|id| format!(" {id}")).collect();
        Ok(format!("{done}{created}: final in block {}.", block(row.height)).into())
    }
}

/// Returns whether a change cannot affect who controls a mesh. Many parameters can: the voting
/// rules decide who becomes an operator, a fee can prevent a removal, and an unknown protocol
/// version stops every node.
fn is_routine(kind: &ProposalKind) -> bool {
    match kind {
        ProposalKind::Text | ProposalKind::Treasury(_) => true,
        ProposalKind::Parameter(changes) => {
            changes.iter().all(|change| change.parameter.is_tunable())
        }
        _ => false,
    }
}

fn kind_of(change: ProposedChange) -> Result<ProposalKind> {
    Ok(match change {
        ProposedChange::Text => ProposalKind::Text,
        ProposedChange::Parameters(pairs) => ProposalKind::Parameter(
            pairs
                .iter()
                .map(|pair| {
                    parameter_values::change(pair)
                        .map_err(|error| SignerError::Invalid(error.to_string()))
                })
                .collect::<Result<_>>()?,
        ),
        ProposedChange::Payment { to, amount } => ProposalKind::Treasury(TreasuryPayment {
            to: parse(&to)?,
            amount: parse(&amount)?,
            stream: None,
        }),
    })
}

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T> {
    text.parse()
        .map_err(|error: T::Err| SignerError::Invalid(error.to_string()))
}
