//! Finds escrow slots for a task's parts, and settles the task. The [`EscrowPayer`] makes the
//! transactions.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use mesh30k_backoff::Backoff;
use mesh30k_ledger::operation::EscrowOpen;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::HOW_TO_GET_FUNDS;
use mesh30k_ledger::types::Uftns;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::caller::Payer;
use mesh30k_tasks_core::funds::{ESCROW_MS, EscrowSize, LateOpening, Need, Step};
use mesh30k_tasks_core::order::Slot;
use mesh30k_tasks_core::payer::EscrowPayer;
use mesh30k_tasks_core::record::Event;
use mesh30k_tokens::TokenId;
use mesh30k_types::failure::Failure;

use super::context::Context;
use super::stored_task::StoredTask;
use crate::payer::{Owner as _, drive};
use crate::services::{blocking, now};

/// Interval at which a part that waits for a slot checks the balance again.
const BALANCE_CHECK: Duration = Duration::from_millis(250);
/// Clients are told why a refund waits once it has taken this long.
const REFUND_QUIET: Duration = Duration::from_secs(5);
/// Delay before a token's refund or a task's end is written again.
const DISK_RETRY: Backoff = Backoff::from_millis(250, 30_000);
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
        self.task
            .change(|record| record.funds.give_back(&self.slot));
    }
}

impl Funding {
    /// Returns a slot that pays at least `need.least`, and opens an escrow for it if necessary.
    pub(super) async fn acquire(&self, need: Need) -> Result<HeldSlot, Failure> {
        self.task.check_may_pay()?;
        // A separate task finishes a transaction even if the caller loses interest. It then drops
        // the slot.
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
        receiver
            .await
            .unwrap_or_else(|_| Err(Failure::unavailable("the node is shutting down".to_owned())))
    }

    /// Closes all escrows of a task that has ended, and refunds its spending token. Returns only
    /// when that is done.
    pub(super) async fn settle(&self) {
        let mut closing = Box::pin(self.close_escrows());
        if tokio::time::timeout(REFUND_QUIET, &mut closing)
            .await
            .is_err()
        {
            // A payer gives no reason while its transaction is in the wallet.
            let pending =
                "waiting for the ledger: an escrow transaction is not final yet".to_owned();
            self.task
                .change(|record| _ = record.reason.get_or_insert(pending));
            closing.await;
        }
        // A release that the task has given up may have overtaken the cancellation, and then
        // belongs on the bill.
        for (part, _) in (0..).zip(&self.task.submission().spec.parts) {
            if let Err(error) = self.release(part).await {
                tracing::warn!(part, %error, "cannot tell whether a part was paid; the bill may be too low");
            }
        }
        if let Payer::Token(token) = self.task.submission().submitter.payer()
            && !self.task.submission().advance.is_zero()
        {
            let bill = self.task.record().bill();
            return self
                .settle_with_refund(token, bill.cost_uftns.saturating_add(bill.fees_uftns))
                .await;
        }
        self.task.log(Event::Settled);
        // No later event writes those that a full disk has refused, and without them a restart
        // would resume the task.
        let task = Arc::clone(&self.task);
        let flush = async move {
            for retries in 0.. {
                if task.journal.flush().is_ok() {
                    break;
                }
                tokio::time::sleep(DISK_RETRY.delay(retries)).await;
            }
        };
        spawn(
            "task-funding",
            self.context
                .services
                .shutdown
                .clone()
                .run_until_cancelled_owned(flush),
        );
    }

    /// Pays for a part's accepted execution, if it has one. Afterwards the part is paid or waits
    /// for another attempt.
    pub(super) async fn release(&self, part: u32) -> Result<(), Failure> {
        let payer = self
            .task
            .record()
            .parts()
            .get(part as usize)
            .and_then(|state| EscrowPayer::release(part, state, now()));
        let Some(payer) = payer else { return Ok(()) };
        if self.task.journal.has_lost_records() {
            // Another slot may have paid for the part. With its escrow closed, the payer only looks
            // for a payment.
            self.close_escrows().await;
        }
        let released = self.drive(payer).await;
        // The timeline says why the ledger has refused the receipt.
        let is_dropped = self.task.record().waiting().contains(&part);
        if is_dropped { Ok(()) } else { released }
    }

    /// Waits for an opening that is in progress, and then cancels every escrow.
    async fn close_escrows(&self) {
        let _turn = self.task.funding.lock().await;
        let escrows = self.task.record().funds.to_close(now());
        join_all(
            escrows
                .into_iter()
                .map(|(id, signed_at)| self.drive(EscrowPayer::cancel(id, signed_at))),
        )
        .await;
    }

    /// Refunds a spending token and settles the task. Retries while the disk cannot be written.
    async fn settle_with_refund(&self, token: TokenId, cost: Uftns) {
        for retries in 0.. {
            let Err(cause) = self.try_refund(token, cost).await else {
                break;
            };
            tracing::warn!(%cause, "cannot refund a spending token yet");
            self.task.on_wait(cause);
            tokio::time::sleep(DISK_RETRY.delay(retries)).await;
        }
    }

    /// May be repeated after an error or a crash at any step.
    async fn try_refund(&self, token: TokenId, cost: Uftns) -> Result<(), Failure> {
        // The task's end is on disk first, so that it cannot continue with money that it has
        // returned.
        let task = Arc::clone(&self.task);
        blocking(move || {
            task.journal
                .sync()
                .map_err(|error| Failure::internal(error.to_string()))
        })
        .await?;
        let id = self.task.id();
        let tokens = self.context.services.tokens.clone();
        blocking(move || tokens.settle_task(token, id, cost))
            .await
            .map_err(|it| Failure::internal(it.to_string()))?;
        self.task
            .log_durably(Event::Settled)
            .await
            .map_err(|error| Failure::internal(error.to_string()))?;
        Ok(())
    }

    /// Takes one step towards a slot. Returns `None` if another step is needed.
    async fn step(&self, need: Need) -> Result<Option<HeldSlot>, Failure> {
        let ledger = &self.context.services.ledger;
        let payer = self.task.submission().payer;
        let mut changes = self.task.changes();
        let opened_late = {
            let record = self.task.record();
            record
                .funds
                .opened_late(record.room(), &*self.context.services)?
        };
        if let Some(opening) = opened_late {
            match opening {
                LateOpening::Adopt(id) => self.task.log(Event::EscrowOpened { id }),
                LateOpening::Cancel(id) => self.drive(EscrowPayer::try_cancel(id, now())).await?,
            }
            return Ok(None);
        }
        let balance = self.balance()?;
        let listing = self.task.submission().listing;
        let reserve = |amount| {
            Ok(ledger
                .reader()
                .read(|state| query::needed_reserve(state, &payer, amount, listing))?
                .total())
        };
        let (step, room, max_cost) = {
            let mut record = self.task.record();
            let room = record.room();
            let parts_left = record.parts_left();
            let pays_fees = record.mandate().is_none();
            let fees = if pays_fees {
                FEE_PER_PART * (u64::from(parts_left).min(128) + 2)
            } else {
                0
            };
            let affordable = room.min(Uftns(balance.0.saturating_sub(fees)));
            (
                record
                    .funds
                    .step(need, affordable, parts_left, reserve, now())?,
                room,
                record.max_cost(),
            )
        };
        match step {
            Step::Take(slot, limit) => {
                return Ok(Some(HeldSlot {
                    task: Arc::clone(&self.task),
                    slot,
                    limit,
                }));
            }
            Step::Open(size) => self.open(size).await?,
            Step::Close(id) => self.drive(EscrowPayer::try_cancel(id, now())).await?,
            // The other parts keep their slots until this one is ready.
            Step::Wait if self.task.record().is_gathering() => {
                return Err(Failure::budget(format!(
                    "the limit of {max_cost} or the balance of {balance} does not cover all parts \
                     at once; raise --max-cost, or add funds"
                )));
            }
            Step::Wait => _ = tokio::time::timeout(BALANCE_CHECK, changes.changed()).await,
            Step::Short => {
                let needed = Uftns(need.least.0.saturating_add(reserve(need.least)?.0));
                if needed > room {
                    return Err(Failure::limit_reached(format!(
                        "the next part needs at least {needed}, but only {room} is left of the \
                         limit of {max_cost}"
                    )));
                }
                return Err(Failure::budget(format!(
                    "the next part costs at least {needed} plus fees, but account {payer} has \
                     {balance}; {HOW_TO_GET_FUNDS}"
                )));
            }
        }
        Ok(None)
    }

    /// Returns the payer's balance.
    fn balance(&self) -> Result<Uftns, Failure> {
        let payer = &self.task.submission().payer;
        let account = self
            .context
            .services
            .ledger
            .reader()
            .read(|state| query::account(state, payer))?;
        Ok(account.unwrap_or_default().balance)
    }

    async fn open(&self, size: EscrowSize) -> Result<(), Failure> {
        let (module, capability) = self.task.submission().program();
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
            listing: self.task.submission().listing,
            purpose: self
                .task
                .submission()
                .spec
                .options
                .purpose
                .unwrap_or_default(),
        };
        self.drive(EscrowPayer::open(open))
            .await
            .map_err(|failure| failure.context("cannot open an escrow"))
    }

    async fn drive(&self, payer: EscrowPayer) -> Result<(), Failure> {
        drive(payer, &self.context.services, &*self.task)
            .await
            .map(drop)
    }
}
