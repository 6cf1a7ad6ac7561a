//! One unlocked key: says what an order would do, and carries it out as the command of that name does.

use anyhow::{Context as _, Result, ensure};
use mesh30k_api::client::councils;
use mesh30k_api::client::events::{self, EventOrder, IfNear, When};
use mesh30k_api::client::wallet::{Wallet, WalletError};
use mesh30k_core::event::Strategy;
use mesh30k_ledger::features::governance::{Choice, ProposalStatus};
use mesh30k_ledger::operation::{Freeze, Operation, Thaw, Vote};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{ProposalId, SectorId, visible};
use mesh30k_terminal::grouped;

use super::order::{Order, Outcome};
use crate::cmd::freeze::{MINUTE_MS, RECORD_TIMEOUT, VALID_MINUTES, order_file};
use crate::output::{or_dash, percent};
use crate::session::FINAL_TIMEOUT;

const NO_ORDER: &str = "this file is no order to freeze or thaw";

pub(super) struct Signer {
    pub(super) name: String,
    pub(super) wallet: Wallet,
    pub(super) is_operator: bool,
}

/// Both take the same way up to the last step, so that what is shown is what is done.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// No signature leaves the process.
    Preview,
    Execute,
}

impl Signer {
    pub(super) fn handle(&self, order: Order, step: Step) -> Result<Outcome> {
        ensure!(self.is_operator || matches!(order, Order::Vote { .. }), "key {} is no operator's", self.name);
        let now = self.wallet.now();
        let draft = |op| order_file::draft(&self.wallet, op, now.plus_ms(VALID_MINUTES * MINUTE_MS));
        match order {
            Order::Vote { proposal, choice } => self.vote(ProposalId(proposal), choice.parse()?, step),
            Order::Freeze { scope, reason, minutes } => {
                let until = now.plus_ms(u64::from(minutes) * MINUTE_MS);
                self.sign(draft(Operation::Freeze(Freeze { scope, reason, until }))?, step)
            }
            Order::Thaw { scope, reason } => self.sign(draft(Operation::Thaw(Thaw { scope, reason }))?, step),
            Order::Countersign { file } => self.sign(serde_json::from_str(&file).context(NO_ORDER)?, step),
            Order::Cascade { sector, in_ms, priority } => self.cascade(sector, in_ms, priority, step),
            Order::Council(request) if step == Step::Preview => {
                let plan = councils::plan(self.wallet.client(), &request)?;
                let (members, lead) = (plan.agents.len(), seconds(plan.lead_us));
                Ok(format!("A council of {members}; the answers are revealed {lead} after you ask.").into())
            }
            Order::Council(request) => {
                let report = councils::convene(&self.wallet, None, &request)?;
                let said = format!("A council of {}; its answers are sealed until T.", report.members.len());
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
                "{changes}Key {name} votes {choice} on proposal {proposal}, and may change that until voting ends."
            )
            .into());
        }
        let row = self.wallet.execute(Operation::Vote(Vote { proposal, choice }), FINAL_TIMEOUT)?;
        Ok(format!("Voted {choice} on proposal {proposal}: final in block {}.", or_dash(row.height)).into())
    }

    fn sign(&self, mut order: SignedTransaction, step: Step) -> Result<Outcome> {
        let what = order_file::describe(&order.tx.op).context(NO_ORDER)?;
        let missing = order_file::add_signature(&self.wallet, &mut order)?;
        let terms = order_file::terms(&order.tx);
        match (step, missing) {
            (Step::Preview, 0) => Ok(format!("{what}\nWith your signature it is in force at once.\n{terms}").into()),
            (Step::Preview, _) => {
                Ok(format!("{what}\nAfter you, {missing} more must sign: you get a file to pass on.\n{terms}").into())
            }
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
                Ok("The node has the order; the ledger has not recorded it yet.".into())
            }
            Err(error) => Err(error.into()),
        }
    }

    fn cascade(&self, sector: Option<SectorId>, in_ms: Option<u32>, priority: u8, step: Step) -> Result<Outcome> {
        let when = in_ms.map_or(When::Best, |ms| When::In { us: i64::from(ms) * 1_000, if_near: IfNear::Best });
        let order = EventOrder { sector, when, priority, ..EventOrder::cascade(Strategy::Hold) };
        if step == Step::Execute {
            return Ok(format!("Event {} is on its way.", events::start(&self.wallet, &order)?.id).into());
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
