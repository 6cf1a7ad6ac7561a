//! Previews and executes dashboard commands with one unlocked key, in the same way as the matching CLI commands.

use std::time::Duration;

use mesh30k_api::signer::{DashboardCommand, Outcome};
use mesh30k_arrival_core::event::Strategy;
use mesh30k_ledger::features::governance::{Choice, ChoiceError, ProposalStatus};
use mesh30k_ledger::operation::{Freeze, Operation, Thaw, Vote};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Height, ProposalId, SectorId, visible};

use crate::events::{self, EventRequest, EventsError, IfTooSoon, When};
use crate::freeze_command::{self, SignatureError, VALID_MINUTES};
use crate::wallet::{Wallet, WalletError};
use crate::{ClientError, councils};

const MINUTE_MS: u64 = 60_000;
/// Time to wait until the ledger has recorded a command.
const FINAL_TIMEOUT: Duration = Duration::from_secs(15);

/// Error returned when a dashboard command fails.
#[derive(Debug, thiserror::Error)]
pub enum SignerError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Wallet(#[from] WalletError),
    #[error(transparent)]
    Events(#[from] EventsError),
    #[error(transparent)]
    Signature(#[from] SignatureError),
    #[error("key {0} is not an operator key; ask an operator to do this")]
    NotOperator(String),
    #[error("this file is not a freeze or thaw command")]
    NotACommand,
    #[error(transparent)]
    Choice(#[from] ChoiceError),
    #[error("voting on proposal {0} has ended")]
    VotingEnded(ProposalId),
}

type Result<T> = std::result::Result<T, SignerError>;

/// An unlocked key and its name.
pub struct Signer {
    pub name: String,
    pub wallet: Wallet,
}

/// Whether to preview or execute a command. The two modes share all code except the last step, so the preview is
/// accurate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Describes the command's effect without submitting or returning a signature.
    Preview,
    Execute,
}

impl Signer {
    /// Returns whether the key is currently an operator key.
    ///
    /// # Errors
    /// Fails if the request to the node fails.
    pub fn is_operator(&self) -> Result<bool> {
        Ok(self.wallet.client().operators()?.keys.contains(&self.wallet.key().public()))
    }

    /// Previews or executes a command. Every command except a vote needs an operator key.
    ///
    /// # Errors
    /// Fails if the command is invalid or the node refuses it.
    pub fn handle(&self, order: DashboardCommand, step: Step) -> Result<Outcome> {
        if !matches!(order, DashboardCommand::Vote { .. }) && !self.is_operator()? {
            return Err(SignerError::NotOperator(self.name.clone()));
        }
        let now = self.wallet.now();
        let draft = |op| freeze_command::draft(&self.wallet, op, now.plus_ms(VALID_MINUTES * MINUTE_MS));
        match order {
            DashboardCommand::Vote { proposal, choice } => self.vote(ProposalId(proposal), choice.parse()?, step),
            DashboardCommand::Freeze { scope, reason, minutes } => {
                let until = now.plus_ms(u64::from(minutes) * MINUTE_MS);
                self.sign(draft(Operation::Freeze(Freeze { scope, reason, until }))?, step)
            }
            DashboardCommand::Thaw { scope, reason } => {
                self.sign(draft(Operation::Thaw(Thaw { scope, reason }))?, step)
            }
            DashboardCommand::Countersign { file } => {
                self.sign(serde_json::from_str(&file).map_err(|_| SignerError::NotACommand)?, step)
            }
            DashboardCommand::Cascade { sector, in_ms, priority } => self.cascade(sector, in_ms, priority, step),
            DashboardCommand::Council(request) if step == Step::Preview => {
                let plan = councils::plan(self.wallet.client(), &request)?;
                let (members, lead) = (members(plan.agents.len()), seconds(plan.lead_us));
                Ok(format!("The council has {members}. Answers are revealed {lead} after you ask.").into())
            }
            DashboardCommand::Council(request) => {
                let report = councils::convene(&self.wallet, None, &request)?;
                let said = format!(
                    "The council has {}. Answers stay hidden until the target time T.",
                    members(report.members.len())
                );
                Ok(Outcome { council: Some(report.council), ..said.into() })
            }
        }
    }

    fn vote(&self, proposal: ProposalId, choice: Choice, step: Step) -> Result<Outcome> {
        let (name, row) = (&self.name, self.wallet.client().proposal(proposal)?);
        if row.status != ProposalStatus::Active.to_string() {
            return Err(SignerError::VotingEnded(proposal));
        }
        if step == Step::Preview {
            let changes: String = row.changes.iter().map(|change| format!("{}\n", visible(change))).collect();
            return Ok(format!(
                "{changes}Key {name} votes {choice} on proposal {proposal}. You can change the vote until \
                 voting ends."
            )
            .into());
        }
        let row = self.wallet.execute(Operation::Vote(Vote { proposal, choice }), FINAL_TIMEOUT)?;
        Ok(format!("Voted {choice} on proposal {proposal}: final in block {}.", block(row.height)).into())
    }

    fn sign(&self, mut order: SignedTransaction, step: Step) -> Result<Outcome> {
        let what = freeze_command::describe(&order.tx.op).ok_or(SignerError::NotACommand)?;
        let missing = freeze_command::add_signature(&self.wallet, &mut order)?;
        let terms = freeze_command::terms(&order.tx);
        match (step, missing) {
            (Step::Preview, 0) => Ok(format!("{what}\nIt takes effect as soon as you sign.\n{terms}").into()),
            (Step::Preview, _) => Ok(format!(
                "{what}\nAfter your signature, {missing} more must sign. You will get a file to pass to \
                     the next operator.\n{terms}"
            )
            .into()),
            (Step::Execute, 0) => self.submit(&order).map(Outcome::from),
            (Step::Execute, _) => Ok(Outcome {
                file: Some(freeze_command::text(&order)),
                ..freeze_command::lacking(&order, missing).into()
            }),
        }
    }

    fn submit(&self, order: &SignedTransaction) -> Result<String> {
        self.wallet.submit(order)?;
        match self.wallet.wait_final(order.id(), FINAL_TIMEOUT) {
            Ok(row) => Ok(format!("The {} is recorded in block {}.", order.tx.op.name(), block(row.height))),
            Err(WalletError::NotFinal { .. }) => {
                Ok("The node has accepted the command; the ledger has not recorded it yet.".into())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn cascade(&self, sector: Option<SectorId>, in_ms: Option<u32>, priority: u8, step: Step) -> Result<Outcome> {
        let when = in_ms.map_or(When::Best, |ms| When::In { us: i64::from(ms) * 1_000, if_near: IfTooSoon::Best });
        let order = EventRequest { sector, when, priority, ..EventRequest::cascade(Strategy::Hold) };
        if step == Step::Execute {
            return Ok(format!("Event {} has started.", events::start(&self.wallet, &order)?.id).into());
        }
        let plan = events::plan(self.wallet.client(), &order)?;
        let (agents, share) = (plan.enrolled, percent(plan.predicted_hit_ppm));
        let lead = seconds(plan.at_us.saturating_sub(plan.now_us));
        Ok(format!("{agents} agents act {lead} after you start it; {share} are expected within 10 ms of T.").into())
    }
}

fn members(count: usize) -> String {
    format!("{count} member{}", if count == 1 { "" } else { "s" })
}

fn block(height: Option<Height>) -> String {
    height.map_or_else(|| "-".to_owned(), |height| height.to_string())
}

fn percent(ppm: impl Into<u64>) -> String {
    let ppm = ppm.into();
    format!("{}.{:02} %", ppm / 10_000, ppm % 10_000 / 100)
}

fn seconds(us: i64) -> String {
    format!("{}.{} s", us / 1_000_000, us % 1_000_000 / 100_000)
}
