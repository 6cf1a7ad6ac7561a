//! Previews and executes dashboard commands with one unlocked key, in the same way as the matching
//! CLI commands.

mod governance;

use std::path::PathBuf;
use std::time::Duration;

use mesh30k_api::ppm::percent;
use mesh30k_api::signer::{DashboardCommand, Outcome};
use mesh30k_arrival_core::event::Strategy;
use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::operation::{Freeze, Operation, Thaw, Vote};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Height, ProposalId, SectorId, TxId};

use crate::ClientError;
use crate::events::{self, EventRequest, EventsError, IfTooSoon, When};
use crate::journal::JournalError;
use crate::transaction_file::{DraftOptions, Fate, FileError, OpenFiles, TransactionFile};
use crate::wallet::{Wallet, WalletError};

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
    File(#[from] FileError),
    #[error(transparent)]
    Journal(JournalError),
    /// An equal command is pending, or has taken effect without its user being told.
    #[error("nothing was signed, because an equal command {state} as transaction {id}")]
    Duplicate { id: TxId, state: &'static str },
    #[error("key {0} is not an operator key; ask an operator to do this")]
    NotOperator(String),
    #[error("this file is not a freeze or thaw command")]
    NotACommand,
    #[error("in a private mesh, the dashboard cannot propose or vote on this change; run `{0}`")]
    NeedsCli(String),
    /// A value is malformed, or the ledger would reject the command.
    #[error("{0}")]
    Invalid(String),
}

impl From<JournalError> for SignerError {
    /// Drops the journal's advice, which names options of the CLI.
    fn from(error: JournalError) -> Self {
        match error {
            JournalError::EqualIsPending { id } => Self::Duplicate {
                id,
                state: "is pending",
            },
            JournalError::EqualWasExecuted { id, .. } => Self::Duplicate {
                id,
                state: "has taken effect",
            },
            JournalError::Wallet(error) => Self::Wallet(error),
            other => Self::Journal(other),
        }
    }
}

type Result<T> = std::result::Result<T, SignerError>;

/// An unlocked key and its name.
pub struct Signer {
    pub name: String,
    pub wallet: Wallet,
    /// The record of transaction files, for warnings about a reused nonce. A node has none.
    pub open_files: Option<OpenFiles>,
    /// The directory of the [journals](crate::journal), which make a command safe to repeat.
    pub journals: PathBuf,
}

/// Whether to preview or execute a command. The two modes share all code except the last step, so
/// the preview is accurate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Describes the command's effect without submitting or returning a signature.
    Preview,
    Execute,
    /// Executes the command even if an equal one is pending.
    ExecuteAgain,
}

impl Step {
    /// Returns the step for a request whose user has or has not asked to sign it `again`.
    #[must_use]
    pub const fn insisting(self, again: bool) -> Self {
        match self {
            Self::Execute if again => Self::ExecuteAgain,
            step => step,
        }
    }
}

impl Signer {
    /// Returns whether the key is currently an operator key.
    pub fn is_operator(&self) -> Result<bool> {
        Ok(self
            .wallet
            .client()
            .operators()?
            .keys
            .contains(&self.wallet.key().public()))
    }

    /// Previews or executes a command. Any key can propose, vote and delegate. The rest needs an
    /// operator key.
    pub fn handle(&self, order: DashboardCommand, step: Step) -> Result<Outcome> {
        use DashboardCommand::{Delegate, Propose, Undelegate};
        let is_for_all = matches!(
            order,
            Propose { .. } | DashboardCommand::Vote { .. } | Delegate { .. } | Undelegate { .. }
        );
        if !is_for_all && !self.is_operator()? {
            return Err(SignerError::NotOperator(self.name.clone()));
        }

        let start = |op| self.sign(self.draft(op, DraftOptions::default())?, step);
        match order {
            Propose {
                title,
                description,
                change,
            } => self.propose(title, description, change, step),
            DashboardCommand::Vote {
                proposal,
                choice,
                reason,
            } => self.vote(
                Vote {
                    proposal: ProposalId(proposal),
                    choice,
                    reason,
                },
                step,
            ),
            Delegate { to, topic } => self.delegate(Some(&to), topic, step),
            Undelegate { topic } => self.delegate(None, topic, step),
            DashboardCommand::Freeze {
                scope,
                reason,
                minutes,
            } => {
                let until = self.wallet.now().plus_ms(u64::from(minutes) * MINUTE_MS);
                start(Operation::Freeze(Freeze {
                    scope,
                    reason,
                    until,
                }))
            }
            DashboardCommand::Thaw { scope, reason } => {
                start(Operation::Thaw(Thaw { scope, reason }))
            }
            DashboardCommand::Countersign { file } => self.countersign(&file, step),
            DashboardCommand::Cascade {
                sector,
                in_ms,
                priority,
            } => self.cascade(sector, in_ms, priority, step),
        }
    }

    fn draft(&self, op: Operation, options: DraftOptions) -> Result<TransactionFile> {
        let policy = KeyPolicy::single(self.wallet.key().public());
        Ok(TransactionFile::draft(
            self.wallet.client(),
            self.wallet.account(),
            &policy,
            op,
            options,
        )?)
    }

    /// Signs a received file. It must be a freeze or thaw, because any other transaction could move
    /// the signer's funds.
    fn countersign(&self, text: &str, step: Step) -> Result<Outcome> {
        let mut file = match TransactionFile::parse(text) {
            Ok(file) if file.transaction().op.needs_operators() => file,
            Ok(_) | Err(FileError::Malformed(_)) => return Err(SignerError::NotACommand),
            Err(error) => return Err(error.into()),
        };
        let fate = file.fate(self.wallet.client())?;
        if fate != Fate::Open {
            return Err(FileError::Closed(fate).into());
        }
        file.refresh_signers(self.wallet.client())?;
        self.sign(file, step)
    }

    /// Signs a freeze or thaw, and submits it if it is then complete.
    fn sign(&self, mut file: TransactionFile, step: Step) -> Result<Outcome> {
        let key = self.wallet.key();
        file.check_signer(&key.public(), self.wallet.now())?;
        let missing = file.missing_with(Some(key.public()));

        if step == Step::Preview {
            let valid_until = file.transaction().valid_until;
            let mut lines = file.describe();
            lines.push(match missing {
                0 => "It takes effect as soon as you sign.".to_owned(),
                _ => format!(
                    "After your signature, {missing} more must sign. You will get a file to pass \
                     to the next operator."
                ),
            });
            lines.push(format!("The command is valid until {valid_until}."));

            lines.extend(
                self.open_files
                    .iter()
                    .flat_map(|files| files.conflicts(file.transaction())),
            );
            return Ok(lines.join("\n").into());
        }

        file.sign(key)?;
        if missing == 0 {
            return self.submit(file.signed()).map(Outcome::from);
        }

        let mut lines = vec![file.progress()];
        let name = "a file from the dashboard";
        lines.extend(
            self.open_files
                .iter()
                .flat_map(|files| files.remember(file.transaction(), name)),
        );
        Ok(Outcome {
            said: lines.join("\n"),
            file: Some(file.text()),
        })
    }

    fn submit(&self, order: &SignedTransaction) -> Result<String> {
        self.wallet.submit(order)?;
        match self.wallet.wait_final(order.id(), FINAL_TIMEOUT) {
            Ok(row) => Ok(format!(
                "The {} is recorded in block {}.",
                order.tx.op.name(),
                block(row.height)
            )),
            Err(WalletError::NotFinal { .. }) => {
                Ok("The node has accepted the command; the ledger has not recorded it yet.".into())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn cascade(
        &self,
        sector: Option<SectorId>,
        in_ms: Option<u32>,
        priority: u8,
        step: Step,
    ) -> Result<Outcome> {
        let when = match in_ms {
            Some(ms) => When::In {
                us: i64::from(ms) * 1_000,
                if_near: IfTooSoon::Best,
            },
            None => When::Best,
        };

        let order = EventRequest {
            sector,
            when,
            priority,
            ..EventRequest::cascade(Strategy::Hold)
        };

        if step != Step::Preview {
            return Ok(format!(
                "Event {} has started.",
                events::start(&self.wallet, &order)?.id
            )
            .into());
        }

        let plan = events::plan(self.wallet.client(), &order)?;
        let agents = plan.enrolled;
        let share = percent(plan.predicted_hit_ppm);
        let lead = seconds(plan.at_us.saturating_sub(plan.now_us));
        if plan.programs > 0 {
            return Ok(
                format!("{agents} agents are asked to act {lead} after you start it.").into(),
            );
        }
        Ok(format!(
            "{agents} agents act {lead} after you start it; {share} are expected within 10 ms of T."
        )
        .into())
    }
}

fn block(height: Option<Height>) -> String {
    match height {
        Some(height) => height.to_string(),
        None => "-".to_owned(),
    }
}

fn seconds(us: i64) -> String {
    format!("{}.{} s", us / 1_000_000, us % 1_000_000 / 100_000)
}
