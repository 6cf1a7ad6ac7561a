//! Opens and closes a task's escrows.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_chain::{Executed, SubmitError, VALIDITY_MS, WalletError};
use mesh30k_ledger::features::escrow::EscrowStatus;
use mesh30k_ledger::operation::{EscrowCancel, EscrowOpen, Operation};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::{HOW_TO_GET_FUNDS, Rejection};
use mesh30k_ledger::types::{EscrowId, Hash, TimeMs, Uftns};
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::funds::{ESCROW_MS, EscrowSize, Need, Step};
use mesh30k_tasks_core::order::Slot;
use mesh30k_tasks_core::record::Event;
use mesh30k_types::failure::{Failure, FailureCode};
use tokio::time::sleep;

use super::context::Context;
use super::stored_task::StoredTask;
use crate::services::{blocking, now};

/// Delay between attempts to close an escrow. It doubles up to the maximum.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Part of the balance that is not locked, so that the node can pay the fee of each release.
const FEE_PER_PART: u64 = 100;

/// A slot that a part holds until this value is dropped.
pub(super) struct HeldSlot {
    task: Arc<StoredTask>,
    pub(super) slot: Slot,
    /// The highest price that the slot pays.
    pub(super) limit: Uftns,
}

/// Manages the money of one task. Clones share the same state.
#[derive(Clone)]
pub(super) struct Funding {
    pub(super) context: Arc<Context>,
    pub(super) task: Arc<StoredTask>,
}

impl Drop for HeldSlot {
    fn drop(&mut self) {
        self.task.change(|record| record.funds.give_back(&self.slot));
    }
}

impl Funding {
    /// Returns a slot that pays at least `need.least`, and opens an escrow for it if necessary.
    pub(super) async fn acquire(&self, need: Need) -> Result<HeldSlot, Failure> {
        // A separate task finishes a transaction even if the caller loses interest. It then drops the slot.
        let funding = self.clone();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        spawn("task-funding", async move {
            let _turn = funding.task.funding.lock().await;
            while !sender.is_closed() {
                if let Some(outcome) = funding.step(need).await.transpose() {
                    drop(sender.send(outcome));
                    return;
                }
            }
        });
        receiver.await.unwrap_or_else(|_| Err(Failure::unavailable("the node is shutting down".to_owned())))
    }

    /// Closes all escrows of a task that has ended, and refunds its spending token. Returns only when that is done.
    pub(super) async fn settle(&self) {
        let mut pause = RETRY_MIN;
        loop {
            let turn = self.task.funding.lock().await;
            let escrows = self.task.record().funds.to_close();
            let closed =
                futures::future::join_all(escrows.into_iter().map(|(id, signed)| self.close(id, signed))).await;
            drop(turn);
            let Some(error) = closed.into_iter().find_map(Result::err) else { break };
            tracing::debug!(?error, "cannot close an escrow yet");
            sleep(pause).await;
            pause = RETRY_MAX.min(2 * pause);
        }
        if let Some((token, charged)) = self.task.submission.token {
            let bill = self.task.record().bill();
            let tokens = self.context.services.tokens.clone();
            let unspent = Uftns(charged.0.saturating_sub(bill.cost_uftns.0).saturating_sub(bill.fees_uftns.0));
            // The journal comes first, so that a crash cannot cause a second refund.
            if let Err(error) = self.task.journal.append(now(), &Event::Settled) {
                tracing::warn!(%error, %unspent, "cannot write a task's journal; its token is not refunded");
            } else if let Err(error) = blocking(move || tokens.refund(token, unspent)).await {
                tracing::warn!(%error, %unspent, "cannot refund a spending token");
            }
        }
        self.task.log(Event::Settled);
    }

    /// Takes one step towards a slot. Returns `None` if another step is needed.
    async fn step(&self, need: Need) -> Result<Option<HeldSlot>, Failure> {
        let ledger = &self.context.services.ledger;
        let payer = self.task.submission.payer;
        let mut changes = self.task.changes();
        // A restart or a timeout may have hidden that an escrow was opened.
        let unconfirmed = self.task.record().funds.unconfirmed();
        for id in unconfirmed {
            if ledger.read(|state| query::escrow(state, &id)).map_err(unavailable)?.is_some() {
                self.task.log(Event::EscrowOpened { id });
            }
        }
        let balance = self.balance()?;
        let listing = self.task.submission.listing;
        let reserve = |amount| {
            let reserve = ledger.read(|state| query::needed_reserve(state, &payer, amount, listing));
            reserve.map_or(Uftns(u64::MAX), |reserve| reserve.total())
        };
        let prepaid = self.task.submission.spec.options.prepaid;
        let (step, room, max_cost) = {
            let mut record = self.task.record();
            let room = record.room();
            let parts_left = record.parts_left();
            let pays_fees = record.mandate().is_none() && prepaid.is_none();
            let fees = if pays_fees { FEE_PER_PART * (u64::from(parts_left).min(128) + 2) } else { 0 };
            let affordable = room.min(Uftns(balance.0.saturating_sub(fees)));
            (record.funds.step(need, affordable, parts_left, reserve, now()), room, record.max_cost())
        };
        match step {
            Step::Take(slot, limit) => return Ok(Some(HeldSlot { task: Arc::clone(&self.task), slot, limit })),
            Step::Open(size) => self.open(size).await?,
            Step::Close(id) => self.close(id, TimeMs(0)).await?,
            Step::Wait => _ = tokio::time::timeout(RETRY_MIN, changes.changed()).await,
            Step::Short => {
                let needed = Uftns(need.least.0.saturating_add(reserve(need.least).0));
                return Err(match prepaid {
                    _ if needed > room => Failure::limit_reached(format!(
                        "the next part needs at least {needed}, but only {room} is left of the limit of {max_cost}"
                    )),
                    Some(prepaid) => Failure::budget(format!(
                        "the next part costs at least {needed}, but prepaid capacity {} has only {balance} left; buy \
                         more, or run the task without --prepaid",
                        prepaid.short()
                    )),
                    None => Failure::budget(format!(
                        "the next part costs at least {needed} plus fees, but account {payer} has {balance}; \
                         {HOW_TO_GET_FUNDS}"
                    )),
                });
            }
        }
        Ok(None)
    }

    /// Returns what is left of the task's prepaid capacity, or else the payer's balance.
    fn balance(&self) -> Result<Uftns, Failure> {
        let ledger = &self.context.services.ledger;
        let submission = &self.task.submission;
        let Some(id) = submission.spec.options.prepaid else {
            let account = ledger.read(|state| query::account(state, &submission.payer)).map_err(unavailable)?;
            return Ok(account.unwrap_or_default().balance);
        };
        let ended = || format!("prepaid capacity {} has ended; run the task without --prepaid", id.short());
        let prepaid = ledger.read(|state| query::prepaid(state, &id)).map_err(unavailable)?;
        prepaid.map(|prepaid| prepaid.left).ok_or_else(|| Failure::budget(ended()))
    }

    async fn open(&self, size: EscrowSize) -> Result<(), Failure> {
        let (module, capability) = self.task.submission.program();
        let mandate = self.task.record().mandate().cloned();
        let open = EscrowOpen {
            task: self.task.id(),
            module,
            capability,
            parts: size.slots,
            amount_per_part: size.amount,
            reserve_per_part: size.reserve,
            release_deadline: now().plus_ms(ESCROW_MS),
            mandate,
            prepaid: self.task.submission.spec.options.prepaid,
            listing: self.task.submission.listing,
            purpose: self.task.submission.spec.options.purpose.unwrap_or_default(),
        };
        let mut signed = None;
        let executed = self.transact(Operation::EscrowOpen(open), |id| {
            if let Some(id) = signed.replace(id) {
                self.task.log(Event::EscrowClosed { id });
            }
            self.task.log(Event::EscrowSigned { id, size });
        });
        let escrow = match (executed.await, signed) {
            (Ok(Executed { id, outcome: Outcome::Executed { .. }, .. }), _) => id,
            (Err(error @ WalletError::Unresolved { .. }), _) => return Err(unavailable(error)),
            (failure, signed) => {
                signed.into_iter().for_each(|id| self.task.log(Event::EscrowClosed { id }));
                return Err(match failure {
                    Ok(executed) => of_rejected(&executed.outcome).context("cannot open an escrow"),
                    Err(error) => of_wallet(&error),
                });
            }
        };
        self.task.log(Event::EscrowOpened { id: escrow });
        Ok(())
    }

    /// Cancels an escrow whose opening transaction was signed at `signed`, unless it is closed or can no longer open.
    async fn close(&self, id: EscrowId, signed: TimeMs) -> Result<(), Failure> {
        let ledger = &self.context.services.ledger;
        let status = || {
            ledger.read(|state| query::escrow(state, &id)).map(|escrow| escrow.map(|it| it.status)).map_err(unavailable)
        };
        if status()? == Some(EscrowStatus::Open) {
            self.transact(Operation::EscrowCancel(EscrowCancel { escrow: id }), |_| ()).await.map_err(unavailable)?;
        }
        let has_executed = || ledger.wallet().executed(&id).map(|executed| executed.is_some()).map_err(unavailable);
        match status()? {
            Some(EscrowStatus::Open) => Err(unavailable(format!("the ledger did not cancel escrow {id}"))),
            None if now().since_ms(signed) < 2 * VALIDITY_MS && !has_executed()? => {
                Err(unavailable(format!("escrow {id} may still open")))
            }
            _ => {
                self.task.log(Event::EscrowClosed { id });
                Ok(())
            }
        }
    }

    /// Executes an operation from the node's account, and adds its fee to the task's bill.
    pub(super) async fn transact(
        &self,
        op: Operation,
        on_signed: impl FnMut(Hash) + Send,
    ) -> Result<Executed, WalletError> {
        let executed = self.context.services.ledger.wallet().execute(op, on_signed).await?;
        self.task.log(Event::FeePaid(executed.fee));
        Ok(executed)
    }
}

fn unavailable(error: impl ToString) -> Failure {
    Failure::unavailable(error.to_string())
}

/// Classifies a transaction that the node's wallet could not execute.
pub(crate) fn of_wallet(error: &WalletError) -> Failure {
    let code = match error {
        WalletError::CannotPay { .. } => FailureCode::Budget,
        WalletError::Refused(SubmitError::Rejected(Rejection::Frozen { .. })) => FailureCode::Frozen,
        _ => FailureCode::Unavailable,
    };
    Failure::new(code, error.to_string())
}

/// Classifies the outcome of a transaction that the ledger has rejected.
fn of_rejected(outcome: &Outcome) -> Failure {
    let code = match outcome {
        Outcome::Rejected { rejection, .. } => FailureCode::of_rejection(rejection),
        Outcome::Executed { .. } => FailureCode::Internal,
    };
    Failure::new(code, outcome.to_string())
}
