//! The payer: opens, releases and cancels escrows, for tasks and for model calls.
//!
//! An [`EscrowPayer`] is a reconciliation loop for one goal. It compares the goal with the ledger,
//! and submits a transaction only if something is missing. A new payer can therefore continue after
//! a crash, from what its *owner* has stored. The owner is a task, or the node's debt to a model's
//! host.
//!
//! # Invariants
//! - An opening or a release is submitted only after the owner has stored its id (write-ahead
//!   logging).
//! - An escrow is reported as closed only when it holds no money and can no longer open.
//! - A receipt is reported as unpaid only when no transaction can pay it any more. The owner may
//!   then buy the work again.
//!
//! # Retries
//! After a failure, the payer backs off and looks at the ledger again. It gives up at the goal's
//! deadline, or earlier if the account has no money.
//!
//! | Goal | Deadline | Reason |
//! |---|---|---|
//! | open | at once | A second transaction would open a second escrow. |
//! | release | 5 minutes | The host has delivered, but the user waits. |
//! | cancel | none; it never gives up | Money is locked. |

mod ledger;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;

use mesh30k_backoff::Backoff;
use mesh30k_ledger::features::escrow::{EscrowStatus, TaskReceipt};
use mesh30k_ledger::features::pricing::Price;
use mesh30k_ledger::operation::{Effect, EscrowCancel, EscrowOpen, EscrowRelease, Operation};
use mesh30k_ledger::outcome::Outcome;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{EscrowId, Scope, TimeMs, TxId};
use mesh30k_types::failure::{Failure, FailureCode};

pub use self::ledger::LedgerView;
use crate::funds::EscrowSize;
use crate::order::Slot;
use crate::record::{Event, PartState, Settlement};

const RETRY: Backoff = Backoff::from_millis(250, 4_000);
/// How long a release is retried.
const RELEASE_MS: u64 = 300_000;
/// A deadline that allows no retry.
const AT_ONCE: Option<TimeMs> = Some(TimeMs(0));

/// What the driver must do before it calls [`EscrowPayer::step`] again.
#[derive(Clone, Debug)]
pub enum Action {
    /// Give this event to the owner. A crash may lose it, together with all later ones.
    Record(Box<Event>),
    /// Give this operation to the wallet. Call [`EscrowPayer::on_signed`] for each signature, and
    /// then [`EscrowPayer::on_answer`].
    Submit(Box<Operation>),
    /// Back off after a failure.
    Wait { delay_ms: u64, cause: Failure },
    /// Stop. The value is the id of the release after a payment, and otherwise the id of the
    /// escrow.
    Finish(Result<TxId, Failure>),
}

/// Describes the cause of an [`Action::Wait`], as text that follows "the task is".
pub fn waiting_reason(cause: &Failure) -> String {
    let awaited = if cause.code == FailureCode::Internal {
        "this node's disk"
    } else {
        "the ledger"
    };
    format!("waiting for {awaited}: {cause}")
}

/// The wallet's answer to [`Action::Submit`].
#[derive(Clone, Debug)]
pub enum Answer {
    /// The transaction is in a final block.
    Final(Box<Outcome>),
    /// The transaction has not executed, and never will.
    NotExecuted(Failure),
    /// The transaction may have executed, or still may.
    Unresolved(Failure),
}

#[derive(Clone, Copy, Debug)]
struct Signed {
    tx: TxId,
    /// The time of the signature, or any later time.
    at: TimeMs,
}

#[derive(Clone, Debug)]
enum Goal {
    Open(Box<EscrowOpen>),
    Release {
        part: u32,
        release: Box<EscrowRelease>,
    },
    Cancel {
        opening: Signed,
    },
}

/// The stage of [`EscrowPayer::purchase`], with what the next stage needs.
#[derive(Clone, Debug)]
enum Purchase {
    Opening(Box<TaskReceipt>),
    Releasing { opening: Signed },
    Cancelling { cause: Failure },
}

/// The result of comparing the goal with the ledger.
enum Progress {
    Reached(TxId),
    /// The goal can never be reached.
    Refused(Failure),
    /// A transaction is missing.
    Missing(Box<Operation>),
}

/// The state machine of one goal. All times are on the wall clock.
#[derive(Debug)]
pub struct EscrowPayer {
    goal: Goal,
    purchase: Option<Purchase>,
    deadline: Option<TimeMs>,
    retries: u32,
    /// The transaction for which the wallet has not answered yet.
    submitted: Option<Signed>,
    /// The openings or releases that have succeeded or may still do so.
    candidates: Vec<Signed>,
    /// Why the last transaction has not reached the goal.
    setback: Option<Failure>,
    /// Why the ledger has rejected a release. Another one would only cost another fee.
    rejection: Option<Failure>,
    actions: VecDeque<Action>,
}

impl EscrowPayer {
    /// Opens an escrow. After a failure, it may still open unless [`Event::EscrowClosed`] was
    /// recorded.
    pub fn open(open: EscrowOpen) -> Self {
        Self::new(Goal::Open(Box::new(open)), AT_ONCE)
    }

    /// Pays for a part, or returns `None` if it has no accepted execution. After a failure, it may
    /// still be paid unless [`Event::Dropped`] was recorded.
    pub fn release(part: u32, state: &PartState, now: TimeMs) -> Option<Self> {
        let PartState::Accepted {
            execution,
            releases,
        } = state
        else {
            return None;
        };
        let release = Box::new(EscrowRelease {
            escrow: execution.slot.escrow,
            receipt: execution.receipt,
            deficit_ug: execution.deficit_ug,
            extra_ug: execution.extra_ug,
        });
        let candidates = releases
            .iter()
            .map(|tx| Signed { tx: *tx, at: now })
            .collect();
        Some(Self {
            candidates,
            ..Self::new(
                Goal::Release { part, release },
                Some(now.plus_ms(RELEASE_MS)),
            )
        })
    }

    /// Closes an escrow whose opening was signed at or before `signed_at`. This never fails.
    pub const fn cancel(escrow: EscrowId, signed_at: TimeMs) -> Self {
        Self::new(
            Goal::Cancel {
                opening: Signed {
                    tx: escrow,
                    at: signed_at,
                },
            },
            None,
        )
    }

    /// Tries once to close an escrow that its owner would otherwise close later.
    pub fn try_cancel(escrow: EscrowId, now: TimeMs) -> Self {
        Self {
            deadline: AT_ONCE,
            ..Self::cancel(escrow, now)
        }
    }

    /// Opens an escrow with one slot, and pays `receipt` from it. If that fails, it cancels the
    /// escrow. In the end no money is locked, and a failure means that the receipt is certainly
    /// unpaid.
    pub fn purchase(open: EscrowOpen, receipt: &TaskReceipt) -> Self {
        Self {
            purchase: Some(Purchase::Opening(Box::new(*receipt))),
            ..Self::open(open)
        }
    }

    /// Gives up at the next failure, unless the goal has no deadline.
    pub fn stop_retrying(&mut self) {
        self.deadline = self.deadline.and(AT_ONCE);
    }

    /// Returns the next action. Do not call it after [`Action::Finish`].
    pub fn step(&mut self, now: TimeMs, ledger: &dyn LedgerView) -> Action {
        loop {
            if let Some(action) = self.actions.pop_front() {
                return action;
            }
            let progress = match self.goal.clone() {
                Goal::Open(open) => self.check_open(*open, ledger),
                Goal::Release { part, release } => self.check_release(part, &release, ledger),
                Goal::Cancel { opening } => self.check_cancel(opening, ledger),
            };
            match (progress, self.setback.take()) {
                (Ok(Progress::Reached(id)), _) => self.end_goal(Ok(id), now),
                (Ok(Progress::Refused(failure)), _) => self.end_goal(Err(failure), now),
                (Ok(Progress::Missing(operation)), None) => return Action::Submit(operation),
                (Ok(Progress::Missing(_)), Some(failure)) | (Err(failure), _) => {
                    self.retry(failure, now)
                }
            }
        }
    }

    /// Notes a signature. The wallet may submit the transaction only after the owner has stored the
    /// returned event.
    pub fn on_signed(&mut self, tx: TxId, now: TimeMs) -> Option<Event> {
        // The wallet signs again only when the earlier transaction can no longer execute.
        self.discard_submitted();
        self.submitted = Some(Signed { tx, at: now });
        match &self.goal {
            Goal::Open(open) => {
                let size = EscrowSize {
                    amount: open.amount_per_part,
                    reserve: open.reserve_per_part,
                    slots: open.parts,
                };
                Some(Event::EscrowSigned { id: tx, size })
            }
            Goal::Release { part, .. } => Some(Event::ReleaseSigned { part: *part, tx }),
            Goal::Cancel { .. } => None,
        }
    }

    /// Notes the wallet's answer. Only the ledger decides whether the goal is reached.
    pub fn on_answer(&mut self, answer: Answer) {
        let (may_succeed, setback) = match answer {
            Answer::NotExecuted(failure) => (false, failure),
            Answer::Unresolved(failure) => (true, failure),
            Answer::Final(outcome) => {
                if self.submitted.is_some() {
                    self.record(Event::FeePaid(outcome.fee()));
                }
                let failure = outcome
                    .rejection()
                    .map(|it| Failure::new(FailureCode::of_rejection(it), it.to_string()));
                // A global freeze also stops the escrow's deadline, so another release can succeed
                // after the thaw.
                let is_frozen = matches!(
                    outcome.rejection(),
                    Some(Rejection::Frozen {
                        scope: Scope::Global,
                        ..
                    })
                );
                self.rejection = failure.clone().filter(|_| !is_frozen);
                let unseen =
                    || Failure::unavailable("this node's ledger does not show the transaction yet");
                (outcome.is_executed(), failure.unwrap_or_else(unseen))
            }
        };
        if may_succeed && !matches!(self.goal, Goal::Cancel { .. }) {
            self.candidates.extend(self.submitted.take());
        }
        self.discard_submitted();
        self.setback = Some(setback);
    }

    const fn new(goal: Goal, deadline: Option<TimeMs>) -> Self {
        Self {
            goal,
            purchase: None,
            deadline,
            retries: 0,
            submitted: None,
            candidates: Vec::new(),
            setback: None,
            rejection: None,
            actions: VecDeque::new(),
        }
    }

    fn check_open(
        &mut self,
        open: EscrowOpen,
        ledger: &dyn LedgerView,
    ) -> Result<Progress, Failure> {
        match self.candidates.last().copied() {
            Some(Signed { tx: id, .. }) if ledger.status(&id)?.is_some() => {
                self.record(Event::EscrowOpened { id });
                Ok(Progress::Reached(id))
            }
            _ => Ok(Progress::Missing(Box::new(Operation::EscrowOpen(open)))),
        }
    }

    fn check_release(
        &mut self,
        part: u32,
        release: &EscrowRelease,
        ledger: &dyn LedgerView,
    ) -> Result<Progress, Failure> {
        let escrow = release.escrow;
        let report = &release.receipt.report;
        // The slot is read last, so that a block between two reads cannot hide a payment.
        let is_closed = ledger
            .status(&escrow)?
            .is_some_and(|status| status != EscrowStatus::Open);
        let have_all_expired = self
            .candidates
            .last()
            .map_or(Ok(true), |newest| ledger.has_expired(newest.at))?;
        let is_decided = is_closed || have_all_expired;
        if let Some((tx, settlement)) = self.find_payment(
            Slot {
                escrow,
                index: report.part,
            },
            is_decided,
            ledger,
        )? {
            // If the outcome is unknown, the bill omits the charges and the credits.
            let price = Price {
                base: report.price,
                total: report.price,
                ..Price::default()
            };
            let settlement = settlement.unwrap_or(Settlement {
                price,
                ..Settlement::default()
            });
            self.record(Event::Paid {
                part,
                tx,
                settlement,
            });
            return Ok(Progress::Reached(tx));
        }
        let failure = match self.rejection.clone() {
            Some(rejection) if is_decided => rejection,
            Some(_) => return Err(Failure::unavailable("an earlier payment may still execute")),
            None if is_closed => Failure::unavailable(format!("escrow {escrow} is closed")),
            None => {
                return Ok(Progress::Missing(Box::new(Operation::EscrowRelease(
                    release.clone(),
                ))));
            }
        };
        self.record(Event::Dropped {
            part,
            reason: format!("the ledger did not pay the receipt: {failure}"),
        });
        Ok(Progress::Refused(failure))
    }

    fn check_cancel(
        &mut self,
        opening: Signed,
        ledger: &dyn LedgerView,
    ) -> Result<Progress, Failure> {
        let escrow = opening.tx;
        // The status is read last, so that a block between two reads cannot hide the opening.
        let is_rejected = ledger
            .outcome(&escrow)?
            .is_some_and(|outcome| !outcome.is_executed());
        let is_decided = is_rejected || ledger.has_expired(opening.at)?;
        match ledger.status(&escrow)? {
            Some(EscrowStatus::Open) => {
                return Ok(Progress::Missing(Box::new(Operation::EscrowCancel(
                    EscrowCancel { escrow },
                ))));
            }
            None if !is_decided => {
                let detail = format!(
                    "escrow {escrow} may still open, until a block shows that its opening expired"
                );
                return Err(Failure::unavailable(detail));
            }
            None | Some(EscrowStatus::Settled | EscrowStatus::Refunded) => {}
        }
        let progress = match &self.purchase {
            // A late release may have overtaken the cancellation.
            Some(Purchase::Cancelling { cause }) => {
                match self.find_payment(Slot { escrow, index: 0 }, true, ledger)? {
                    Some((tx, _)) => Progress::Reached(tx),
                    None => Progress::Refused(cause.clone()),
                }
            }
            _ => Progress::Reached(escrow),
        };
        self.record(Event::EscrowClosed { id: escrow });
        Ok(progress)
    }

    /// Returns the release that has paid a slot, and what it cost. If this node has skipped the
    /// block or has lost the id in a power failure, it returns the last transaction that it knows
    /// for the slot, without the cost.
    ///
    /// `is_decided` says that no release can execute any more. A missing escrow has then been
    /// deleted, and a known release counts as paid unless this node has seen its rejection.
    fn find_payment(
        &self,
        slot: Slot,
        is_decided: bool,
        ledger: &dyn LedgerView,
    ) -> Result<Option<(TxId, Option<Settlement>)>, StateError> {
        let is_paid = ledger.is_released(&slot)?
            || (is_decided
                && ledger.status(&slot.escrow)?.is_none()
                && self.may_have_succeeded(ledger)?);
        if !is_paid {
            return Ok(None);
        }
        for Signed { tx, .. } in &self.candidates {
            if let Some(Outcome::Executed {
                effect: Effect::PartReleased(paid),
                ..
            }) = ledger.outcome(tx)?
            {
                let settlement = Settlement {
                    price: paid.price,
                    footprint: Some(paid.footprint),
                    credits_ug: paid.credits_ug,
                    waived_premium: ledger.waived_premium(&paid)?,
                };
                return Ok(Some((*tx, Some(settlement))));
            }
        }
        Ok(Some((
            self.candidates
                .last()
                .map_or(slot.escrow, |newest| newest.tx),
            None,
        )))
    }

    /// Returns whether a candidate has executed, or has an unknown outcome.
    fn may_have_succeeded(&self, ledger: &dyn LedgerView) -> Result<bool, StateError> {
        for candidate in &self.candidates {
            if ledger
                .outcome(&candidate.tx)?
                .is_none_or(|outcome| outcome.is_executed())
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn retry(&mut self, cause: Failure, now: TimeMs) {
        if self
            .deadline
            .is_some_and(|deadline| now >= deadline || cause.code == FailureCode::Budget)
        {
            return self.end_goal(Err(cause), now);
        }
        self.actions.push_back(Action::Wait {
            delay_ms: RETRY.delay_ms(self.retries),
            cause,
        });
        self.retries = self.retries.saturating_add(1);
    }

    /// Finishes, or starts the next stage of a purchase.
    fn end_goal(&mut self, result: Result<TxId, Failure>, now: TimeMs) {
        self.retries = 0;
        match (self.purchase.take(), result) {
            (Some(Purchase::Opening(receipt)), result) => match (self.candidates.pop(), result) {
                (Some(opening), Ok(escrow)) => {
                    let release = Box::new(EscrowRelease {
                        escrow,
                        receipt: *receipt,
                        deficit_ug: 0,
                        extra_ug: 0,
                    });
                    self.goal = Goal::Release { part: 0, release };
                    self.deadline = Some(now.plus_ms(RELEASE_MS));
                    self.purchase = Some(Purchase::Releasing { opening });
                }
                (Some(opening), Err(cause)) => self.abort_purchase(opening, cause),
                (None, result) => self.actions.push_back(Action::Finish(result)),
            },
            (Some(Purchase::Releasing { opening }), Err(cause)) => {
                self.abort_purchase(opening, cause)
            }
            (Some(Purchase::Releasing { opening }), Ok(tx)) => {
                // The ledger closes an escrow when its last slot is paid.
                self.record(Event::EscrowClosed { id: opening.tx });
                self.actions.push_back(Action::Finish(Ok(tx)));
            }
            (Some(Purchase::Cancelling { .. }) | None, result) => {
                self.actions.push_back(Action::Finish(result))
            }
        }
    }

    fn abort_purchase(&mut self, opening: Signed, cause: Failure) {
        self.goal = Goal::Cancel { opening };
        self.deadline = None;
        self.purchase = Some(Purchase::Cancelling { cause });
    }

    fn discard_submitted(&mut self) {
        if let (Some(Signed { tx: id, .. }), Goal::Open(_)) = (self.submitted.take(), &self.goal) {
            self.record(Event::EscrowClosed { id });
        }
    }

    fn record(&mut self, event: Event) {
        self.actions.push_back(Action::Record(Box::new(event)));
    }
}
