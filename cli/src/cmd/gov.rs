//! `mesh30k gov`: governance proposals, votes and delegation.
//!
//! Every proposing command builds a [`ProposalKind`] in `kinds` or `seats` and passes it to `proposing`, which
//! simulates it before anything is signed. `voting` has the other writes. `show` and `lists` only read.

mod canary;
mod kinds;
mod lists;
mod proposing;
mod seats;
mod show;
mod suggest;
mod voting;

use anyhow::Result;
use clap::Subcommand;
use mesh30k_ledger::features::governance::{Assessment, Choice, ProposalKind, Topic};
use mesh30k_ledger::operation::{AttachFinding, CancelProposal, EnactProposal, Operation, Vote, WithdrawProposal};
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::types::ProposalId;

use self::proposing::{Details, Proposer};
use self::voting::{OnProposal, Signer};
use crate::session::{NODE_KEY, Session};

/// Create governance proposals and vote on them.
#[derive(Subcommand)]
pub(crate) enum Gov {
    /// List proposals, newest first.
    #[command(after_help = "Examples:\n  mesh30k gov list\n  mesh30k gov list --needs-vote")]
    List(lists::ListArgs),
    /// Show a proposal, its tally, its deadlines and the outcome if voting ended now.
    #[command(after_help = "Example: mesh30k gov show 1 --account alice")]
    Show(show::ShowArgs),
    /// List the votes on a proposal and their reasons, by descending voting power.
    #[command(after_help = "Example: mesh30k gov votes 1 --choice no,abstain")]
    Votes {
        /// Proposal ID.
        proposal: ProposalId,
        /// Show only these choices: yes, no, abstain.
        #[arg(long, value_delimiter = ',')]
        choice: Vec<Choice>,
    },
    /// Vote on a proposal; this overrides your delegate, and you can change your vote until voting ends.
    #[command(after_help = "Example: mesh30k gov vote 1 no --reason \"the budget is too high\" --key alice")]
    Vote {
        /// Proposal ID.
        proposal: ProposalId,
        /// Your vote: yes, no or abstain.
        choice: Choice,
        /// Reason, recorded permanently on the ledger.
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        by: Signer,
    },
    /// Let another account vote with your power whenever you do not vote.
    #[command(after_help = "Example: mesh30k gov delegate bob --topic economy --key carol")]
    Delegate {
        /// An address (ftns1...), node:N or a key name.
        account: String,
        /// Delegate only this topic: economy, safety, technical, roles or general [default: all topics]
        #[arg(long)]
        topic: Option<Topic>,
        #[command(flatten)]
        by: Signer,
    },
    /// Revoke a delegation; this also applies to proposals that are already open.
    #[command(after_help = "Example: mesh30k gov undelegate --key carol")]
    Undelegate {
        /// Revoke only this topic: economy, safety, technical, roles or general [default: all topics]
        #[arg(long)]
        topic: Option<Topic>,
        #[command(flatten)]
        by: Signer,
    },
    /// List an account's delegates and delegators.
    #[command(after_help = "Example: mesh30k gov delegations carol")]
    Delegations {
        /// An address (ftns1...), node:N or a key name.
        #[arg(default_value = NODE_KEY)]
        account: String,
    },
    /// Propose new parameter values, for the whole mesh or first for a canary.
    #[command(
        after_help = "Examples:\n  mesh30k gov propose \"longer votes\" voting_ms=3d quorum_ppm=33.4% --key alice\n  \
        mesh30k gov propose \"more time to arm\" hold_margin_ms=40 --canary 0,1 --metric arrival_rate_ppm --bound 99%"
    )]
    Propose(kinds::ParameterArgs),
    /// Propose a statement that changes nothing on the ledger.
    #[command(after_help = "Example: mesh30k gov text \"adopt the code of conduct\" --description-file conduct.md")]
    Text {
        /// One-line title of the proposal.
        title: String,
        #[command(flatten)]
        details: Details,
    },
    /// Propose a payment from the treasury, at once or as a stream.
    #[command(after_help = "Examples:\n  mesh30k gov pay 500 bob --description \"security audit\" --key alice\n  \
        mesh30k gov pay 1200 bob --payments 12 --every 30d --key alice")]
    Pay(kinds::PayArgs),
    /// Propose stopping the remaining payments of a treasury stream.
    #[command(after_help = "Example: mesh30k gov stop-stream 4 --key alice")]
    StopStream {
        /// ID of the proposal that started the stream.
        proposal: ProposalId,
        #[command(flatten)]
        by: Proposer,
    },
    /// Propose appointing an account to a role for one term.
    #[command(after_help = "Example: mesh30k gov appoint reviewer bob --key alice")]
    Appoint(kinds::RoleArgs),
    /// Propose removing an account from a role.
    #[command(after_help = "Example: mesh30k gov dismiss reviewer bob --title \"bob retires\" --key alice")]
    Dismiss(kinds::RoleArgs),
    /// Propose adding a validator or replacing its key.
    #[command(
        after_help = "Example: mesh30k gov seat 5 6b23c0d5f35d1b11f9b683f0b0a617355deb11277d91ae091d399c655b87940d --key alice"
    )]
    Seat(seats::SeatArgs),
    /// Propose removing a validator.
    #[command(after_help = "Example: mesh30k gov unseat 2 --title \"node 2 retires\" --key alice")]
    Unseat(seats::UnseatArgs),
    /// List the operator keys, or propose replacing some of them.
    #[command(
        after_help = "Examples:\n  mesh30k gov operators\n  mesh30k gov operators --remove ana --add dan --key alice"
    )]
    Operators(seats::OperatorArgs),
    /// Propose a freeze, which operators cannot thaw.
    #[command(after_help = "Example: mesh30k gov freeze --scope sector:1 --duration 2d --emergency --key alice")]
    Freeze(kinds::FreezeArgs),
    /// Propose ending a freeze; operators and guardians then cannot freeze that scope again for a while.
    #[command(after_help = "Example: mesh30k gov thaw --scope sector:1 --key alice")]
    Thaw(kinds::ThawArgs),
    /// Propose that hosts refuse a module, an agent or a skill.
    #[command(after_help = "Example: mesh30k gov deny agent:17 --description \"leaks inputs\" --emergency --key alice")]
    Deny(kinds::DenyArgs),
    /// Propose lifting a denial.
    #[command(after_help = "Example: mesh30k gov allow agent:17 --key alice")]
    Allow(kinds::PolicyArgs),
    /// Propose changes to the carbon intensities, the access list or the list of climate-vulnerable regions.
    #[command(
        after_help = "Example: mesh30k gov carbon-tables --source \"Ember 2027\" --intensity US=369.5 --access KE=yes"
    )]
    CarbonTables(kinds::CarbonTableArgs),
    /// Propose importing carbon credits from an external registry; the registry must have retired them for this
    /// transfer.
    #[command(
        after_help = "Example: mesh30k gov import-credits 2.5t bob --source \"Registry X, serial 1-2500\" --key alice"
    )]
    ImportCredits(kinds::ImportArgs),
    /// Propose restoring the values that an executed proposal replaced.
    #[command(after_help = "Example: mesh30k gov revert 3 --key alice")]
    Revert {
        /// ID of the executed proposal.
        proposal: ProposalId,
        #[command(flatten)]
        by: Proposer,
    },
    /// Show what a proposal or new parameter values would change if executed now.
    #[command(after_help = "Examples:\n  mesh30k gov simulate 3\n  mesh30k gov simulate voting_ms=3d timelock_ms=1d")]
    Simulate {
        /// A proposal ID, or parameters and their new values.
        #[arg(required = true, value_name = "PROPOSAL|NAME=VALUE")]
        subject: Vec<String>,
    },
    /// Show whether this node's metrics have worsened, and the parameter change that it suggests.
    #[command(after_help = "Examples:\n  mesh30k gov suggest\n  mesh30k gov suggest --submit --key alice")]
    Suggest(suggest::SuggestArgs),
    /// Withdraw your own proposal; during the vote, this costs half of the deposit.
    #[command(after_help = "Example: mesh30k gov withdraw 3 --key alice")]
    Withdraw(OnProposal),
    /// Signal, as a guardian, to cancel a queued proposal; two thirds of the guardians must do so.
    #[command(after_help = "Example: mesh30k gov cancel 3 --key alice")]
    Cancel(OnProposal),
    /// Signal, as a guardian, to put a proposed freeze or denial in force at once; two thirds of the guardians must do
    /// so.
    #[command(after_help = "Example: mesh30k gov enact 3 --key alice")]
    Enact(OnProposal),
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
    /// List and explain the parameters, or show one in detail.
    #[command(after_help = "Examples:\n  mesh30k gov parameters\n  mesh30k gov parameters voting_ms")]
    Parameters {
        /// Name of one parameter.
        name: Option<Parameter>,
    },
    /// Show the limits that no vote can change, and how much the ordinary track may still pay.
    #[command(after_help = "Example: mesh30k gov constitution")]
    Constitution,
    /// List role holders and when their terms end.
    #[command(after_help = "Example: mesh30k gov roles")]
    Roles,
    /// List the validators, their bonded stake and their terms.
    #[command(after_help = "Example: mesh30k gov validators")]
    Validators,
    /// List the modules, agents and skills that hosts must refuse.
    #[command(after_help = "Example: mesh30k gov policy")]
    Policy,
}

impl Gov {
    pub(crate) fn run(self, session: &Session) -> Result<()> {
        match self {
            Self::List(args) => args.run(session),
            Self::Show(args) => args.run(session),
            Self::Votes { proposal, choice } => lists::votes(session, proposal, &choice),
            Self::Vote { proposal, choice, reason, by } => {
                let vote = Vote { proposal, choice, reason: reason.unwrap_or_default() };
                session.done(&by.key, Operation::Vote(vote), &format!("voted {choice} on proposal {proposal}"))
            }
            Self::Delegate { account, topic, by } => voting::delegate(session, Some(&account), topic, &by),
            Self::Undelegate { topic, by } => voting::delegate(session, None, topic, &by),
            Self::Delegations { account } => voting::delegations(session, &account),
            Self::Propose(args) => args.run(session),
            Self::Text { title, details } => details.open(session, title, ProposalKind::Text).map(drop),
            Self::Pay(args) => args.run(session),
            Self::StopStream { proposal, by } => by.propose(
                session,
                format!("stop the stream of proposal {proposal}"),
                ProposalKind::StopStream(proposal),
            ),
            Self::Appoint(args) => args.run(session, true),
            Self::Dismiss(args) => args.run(session, false),
            Self::Seat(args) => args.run(session),
            Self::Unseat(args) => args.run(session),
            Self::Operators(args) => args.run(session),
            Self::Freeze(args) => args.run(session),
            Self::Thaw(args) => args.run(session),
            Self::Deny(args) => args.run(session),
            Self::Allow(args) => args.allow(session),
            Self::CarbonTables(args) => args.run(session),
            Self::ImportCredits(args) => args.run(session),
            Self::Revert { proposal, by } => proposing::revert(session, proposal, by),
            Self::Simulate { subject } => proposing::simulate(session, &subject),
            Self::Suggest(args) => args.run(session),
            Self::Withdraw(OnProposal { proposal, by }) => {
                let withdraw = Operation::WithdrawProposal(WithdrawProposal { proposal });
                session.done(&by.key, withdraw, &format!("withdrew proposal {proposal}"))
            }
            Self::Cancel(OnProposal { proposal, by }) => {
                voting::signal(session, proposal, &by, Operation::CancelProposal(CancelProposal { proposal }))
            }
            Self::Enact(OnProposal { proposal, by }) => {
                voting::signal(session, proposal, &by, Operation::EnactProposal(EnactProposal { proposal }))
            }
            Self::Review { proposal, assessment, text, by } => {
                let finding = Operation::AttachFinding(AttachFinding { proposal, assessment, text });
                session.done(&by.key, finding, &format!("attached a finding to proposal {proposal}"))
            }
            Self::Parameters { name } => lists::parameters(session, name),
            Self::Constitution => lists::constitution(session),
            Self::Roles => lists::roles(session),
            Self::Validators => seats::validators(session),
            Self::Policy => lists::policy(session),
        }
    }
}
