//! Previews and executes dashboard commands with one unlocked key, in the same way as the matching CLI commands.

use anyhow::{Context as _, Result, ensure};
use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::councils;
use mesh30k_client::events::{self, EventRequest, IfTooSoon, When};
use mesh30k_client::wallet::{Wallet, WalletError};
use mesh30k_ledger::features::governance::{Choice, ProposalStatus};
use mesh30k_ledger::operation::{Freeze, Operation, Thaw, Vote};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{ProposalId, SectorId, visible};
use mesh30k_terminal::{count, grouped};

use super::order::{DashboardCommand, Outcome};
use crate::cmd::freeze::{MINUTE_MS, RECORD_TIMEOUT, VALID_MINUTES, order_file};
use crate::output::{or_dash, percent};
use crate::session::FINAL_TIMEOUT;

const NOT_A_COMMAND: &str = "this file is not a freeze or thaw command";

pub(super) struct Signer {
    pub(super) name: String,
    pub(super) wallet: Wallet,
    pub(super) is_operator: bool,
}

/// Whether to preview or execute a command. The two modes share all code except the last step, so the preview is
/// accurate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// Describes the command's effect without submitting or returning a signature.
    Preview,
    Execute,
}

impl Signer {
    pub(super) fn handle(&self, order: DashboardCommand, step: Step) -> Result<Outcome> {
        ensure!(
            self.is_operator || matches!(order, DashboardCommand::Vote { .. }),
            "key {} is not an operator key",
            self.name
        );
        let now = self.wallet.now();
        let draft = |op| order_file::draft(&self.wallet, op, now.plus_ms(VALID_MINUTES * MINUTE_MS));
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
                self.sign(serde_json::from_str(&file).context(NOT_A_COMMAND)?, step)
            }
            DashboardCommand::Cascade { sector, in_ms, priority } => self.cascade(sector, in_ms, priority, step),
            DashboardCommand::Council(request) if step == Step::Preview => {
                let plan = councils::plan(self.wallet.client(), &request)?;
                let (members, lead) = (count(plan.agents.len(), "member"), seconds(plan.lead_us));
                Ok(format!("The council has {members}. Answers are revealed {lead} after you ask.").into())
            }
            DashboardCommand::Council(request) => {
                let report = councils::convene(&self.wallet, None, &request)?;
                let said = format!(
                    "The council has {}. Answers stay hidden until the target time T.",
                    count(report.members.len(), "member")
                );
                Ok(Outcome { council: Some(report.council), ..said.into() })
            }
        }
    }

    fn vote(&self, proposal: ProposalId, choice: Choice, step: Step) -> Result<Outcome> {
        let (name, row) = (&self.name, self.wallet.client().proposal(proposal)?);
        ensure!(row.status == ProposalStatus::Active.to_string(), "voting on proposal {proposal} has ended");
        if step == Step::Preview {
            let changes: String = row.changes.iter().map(|change| format!("{}\n", visible(change))).collect();
            return Ok(format!(
                "{changes}Key {name} votes {choice} on proposal {proposal}. You can change the vote until \
                 voting ends."
            )
            .into());
        }
        let row = self.wallet.execute(Operation::Vote(Vote { proposal, choice }), FINAL_TIMEOUT)?;
        Ok(format!("Voted {choice} on proposal {proposal}: final in block {}.", or_dash(row.height)).into())
    }

    fn sign(&self, mut order: SignedTransaction, step: Step) -> Result<Outcome> {
        let what = order_file::describe(&order.tx.op).context(NOT_A_COMMAND)?;
        let missing = order_file::add_signature(&self.wallet, &mut order)?;
        let terms = order_file::terms(&order.tx);
        match (step, missing) {
            (Step::Preview, 0) => Ok(format!("{what}\nIt takes effect as soon as you sign.\n{terms}").into()),
            (Step::Preview, _) => Ok(format!(
                "{what}\nAfter your signature, {missing} more must sign. You will get a file to pass to \
                     the next operator.\n{terms}"
            )
            .into()),
            (Step::Execute, 0) => self.submit(&order).map(Outcome::from),
            (Step::Execute, _) => {
                Ok(Outcome { file: Some(order_file::text(&order)?), ..order_file::lacking(&order, missing).into() })
            }
        }
    }

    fn submit(&self, order: &SignedTransaction) -> Result<String> {
        self.wallet.submit(order)?;
        match self.wallet.wait_final(order.id(), RECORD_TIMEOUT) {
            Ok(row) => Ok(format!("The {} is recorded in block {}.", order.tx.op.name(), or_dash(row.height))),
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
        let (agents, share) = (grouped(plan.enrolled), percent(plan.predicted_hit_ppm));
        let lead = seconds(plan.at_us.saturating_sub(plan.now_us));
        Ok(format!("{agents} agents act {lead} after you start it; {share} are expected within 10 ms of T.").into())
    }
}

fn seconds(us: i64) -> String {
    format!("{}.{} s", us / 1_000_000, us % 1_000_000 / 100_000)
}
