//! `mesh30k gov`: governance proposals, votes and delegation.
//!
//! Every proposing command builds a `ProposalKind` in `propose` or `seats` and passes it to
//! `proposing`, which simulates it before anything is signed. `voting` has the other writes.
//! `show`, `info`, `lists` and `watch` only read.

mod award;
mod canary;
mod carbon;
mod info;
mod lists;
mod propose;
mod proposing;
mod seats;
mod show;
mod suggest;
mod voting;
mod watch;

use anyhow::Result;
use clap::Subcommand;
use mesh30k_ledger::features::governance::{Assessment, Choice, Topic};
use mesh30k_ledger::operation::{
    AttachFinding, CancelProposal, EnactProposal, Operation, Vote, WithdrawProposal,
};
use mesh30k_ledger::types::ProposalId;

pub(super) use self::show::ShowArgs;
use self::voting::{GuardianAction, OnProposal, Signer};
use crate::render::Output;
use crate::session::Session;

/// Create governance proposals and vote on them.
#[derive(Subcommand)]
pub(crate) enum Gov {
    /// List proposals, newest first.
    #[command(after_help = "Examples:\n  mesh30k gov list\n  mesh30k gov list --needs-vote")]
    List(lists::ListArgs),
    /// Show a proposal, its tally, its deadlines and its likely outcome.
    #[command(after_help = "Example: mesh30k gov show 1 --account alice")]
    Show(ShowArgs),
    /// Follow proposals, votes, offices, parameters and freezes, or wait for one proposal.
    #[command(after_help = "Examples:\n  \
        mesh30k gov watch\n  \
        mesh30k gov watch --json\n  \
        mesh30k gov watch 3 --until in-effect")]
    Watch(watch::WatchArgs),
    /// List a proposal's votes and their reasons, by descending voting power.
    #[command(after_help = "Example: mesh30k gov votes 1 --choice no,abstain")]
    Votes {
        /// Proposal ID.
        proposal: ProposalId,
        /// List only the votes with these choices: yes, no, abstain.
        #[arg(long, value_delimiter = ',')]
        choice: Vec<Choice>,
    },
    /// Vote on a proposal; this overrides your delegate, and you can change your vote until voting
    /// ends.
    #[command(
        after_help = "Example: mesh30k gov vote 1 no --reason \"the budget is too high\" --key \
            alice"
    )]
    Vote {
        /// Proposal ID.
        proposal: ProposalId,
        /// Your vote: yes, no or abstain.
        choice: Choice,
        /// Reason, recorded permanently on the ledger.
        #[arg(long)]
        reason: Option<String>,
        /// Key to vote with [default: node, unless your key `operator` also has voting power]
        #[arg(long)]
        key: Option<String>,
    },
    /// Propose a change: parameters, a payment, a role, a validator, a freeze and more.
    #[command(
        subcommand,
        subcommand_value_name = "KIND",
        subcommand_help_heading = "Kinds"
    )]
    Propose(propose::Kind),
    /// Show the parameters, constitution, roles, validators, operators, delegations, policy or
    /// emergencies.
    Info(info::Info),
    /// Let another account vote with your power whenever you do not vote.
    #[command(after_help = "Example: mesh30k gov delegate bob --topic economy --key carol")]
    Delegate {
        /// An address (ftns1...), node:N or a key name.
        account: String,
        /// Only this topic: economy, safety, technical, roles or general [default: all topics]
        #[arg(long)]
        topic: Option<Topic>,
        #[command(flatten)]
        by: Signer,
    },
    /// Revoke a delegation; this also applies to proposals that are already open.
    #[command(after_help = "Example: mesh30k gov undelegate --key carol")]
    Undelegate {
        /// Only this topic: economy, safety, technical, roles or general [default: all topics]
        #[arg(long)]
        topic: Option<Topic>,
        #[command(flatten)]
        by: Signer,
    },
    /// Show what a proposal or new parameter values would change if executed now.
    #[command(after_help = "Examples:\n  \
        mesh30k gov simulate 3\n  \
        mesh30k gov simulate voting_ms=3d timelock_ms=1d")]
    Simulate {
        /// A proposal ID, or parameters and their new values.
        #[arg(required = true, value_name = "PROPOSAL|NAME=VALUE")]
        subject: Vec<String>,
    },
    /// Show whether this node's metrics have worsened, and the parameter change that it suggests.
    #[command(
        after_help = "Examples:\n  mesh30k gov suggest\n  mesh30k gov suggest --submit --key alice"
    )]
    Suggest(suggest::SuggestArgs),
    /// Withdraw your own proposal; during the vote, this costs half of the deposit.
    #[command(after_help = "Example: mesh30k gov withdraw 3 --key alice")]
    Withdraw(OnProposal),
    /// Signal, as a guardian, to cancel or enact a proposal; two thirds of the guardians must do
    /// so.
    #[command(after_help = "Examples:\n  \
        mesh30k gov signal cancel 3 --key alice\n  \
        mesh30k gov signal enact 3 --key alice")]
    Signal {
        /// What the guardians should do.
        action: GuardianAction,
        #[command(flatten)]
        target: OnProposal,
    },
    /// Attach a finding to a proposal, as a reviewer.
    #[command(after_help = "Example: mesh30k gov review 3 concerns \"the recipient is unknown\"")]
    Review {
        /// Proposal ID.
        proposal: ProposalId,
        /// Your assessment: sound, concerns or unsafe.
        assessment: Assessment,
        /// The finding, recorded permanently on the ledger.
        text: String,
        #[command(flatten)]
        by: Signer,
    },
    /// Reward contributions, or cancel an award.
    #[command(subcommand)]
    Award(award::Award),
    /// Attest carbon declarations, report grid intensity and signal climate emergencies, as a role
    /// holder.
    #[command(subcommand)]
    Carbon(carbon::Carbon),
}

impl Gov {
    pub(crate) fn run(self, session: &Session) -> Result<Output> {
        match self {
            Self::List(args) => args.run(session),
            Self::Show(args) => args.run(session),
            Self::Watch(args) => args.run(session),
            Self::Votes { proposal, choice } => lists::votes(session, proposal, &choice),
            Self::Vote {
                proposal,
                choice,
                reason,
                key,
            } => {
                let key = match &key {
                    Some(key) => key,
                    None => voting::default_key(session, proposal)?,
                };
                let vote = Vote {
                    proposal,
                    choice,
                    reason: reason.unwrap_or_default(),
                };
                session.done(
                    key,
                    Operation::Vote(vote),
                    &format!("voted {choice} on proposal {proposal}"),
                )
            }
            Self::Propose(kind) => kind.run(session),
            Self::Info(info) => info.run(session),
            Self::Delegate { account, topic, by } => {
                voting::delegate(session, Some(&account), topic, &by)
            }
            Self::Undelegate { topic, by } => voting::delegate(session, None, topic, &by),
            Self::Simulate { subject } => proposing::simulate(session, &subject),
            Self::Suggest(args) => args.run(session),
            Self::Withdraw(OnProposal { proposal, by }) => {
                let withdraw = Operation::WithdrawProposal(WithdrawProposal { proposal });
                session.done(&by.key, withdraw, &format!("withdrew proposal {proposal}"))
            }
            Self::Signal {
                action: GuardianAction::Cancel,
                target: OnProposal { proposal, by },
            } => voting::signal(
                session,
                proposal,
                &by,
                Operation::CancelProposal(CancelProposal { proposal }),
            ),
            Self::Signal {
                action: GuardianAction::Enact,
                target: OnProposal { proposal, by },
            } => voting::signal(
                session,
                proposal,
                &by,
                Operation::EnactProposal(EnactProposal { proposal }),
            ),
            Self::Review {
                proposal,
                assessment,
                text,
                by,
            } => {
                let finding = Operation::AttachFinding(AttachFinding {
                    proposal,
                    assessment,
                    text,
                });
                session.done(
                    &by.key,
                    finding,
                    &format!("attached a finding to proposal {proposal}"),
                )
            }
            Self::Award(command) => command.run(session),
            Self::Carbon(command) => command.run(session),
        }
    }
}
