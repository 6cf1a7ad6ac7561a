//! When a task pays its tabs. Each tab has at most one [`Payment`] in progress.
//!
//! ```text
//! Idle --due--> Summing --one receipt--> Paying --paid or failed--> Idle
//!                                           +--failed for good--> GivenUp
//! ```

use std::collections::BTreeMap;

use mesh30k_backoff::Backoff;
use mesh30k_ledger::features::escrow::{MAX_RECEIPT_RUNS, TaskReceipt};
use mesh30k_ledger::operation::{EscrowOpen, EscrowRelease};
use mesh30k_ledger::types::{EscrowId, NodeId, TimeMs};
use mesh30k_payments::payment::{Action, Answer, ESCROW_MS, Paid, Stage, waiting_reason};
use mesh30k_payments::{CreditLimits, Payment, sum_reports};
use mesh30k_types::failure::{Failure, FailureCode};

use super::attempt::State;
use super::{Driver, Effects};
use crate::order::KEEP_MS;
use crate::record::{Event, Invoice, Settlement, Tab, TabId};
use crate::safeguard::Safeguard;

/// A tab is paid once it has used this share of the expected credit, so that the payment is final
/// before the credit runs out.
const CREDIT_DIVISOR: u64 = 4;
/// A smaller tab is paid after this long.
const TAB_MS: u64 = 30_000;
/// The time that a host needs to learn of a payment, and to deliver what it has withheld.
const CREDIT_RETURN_MS: u64 = 2_000;
/// Delay before a failed payment is tried again.
const RETRY: Backoff = Backoff::from_millis(1_000, 60_000);
/// A payment that the ledger refuses is given up after this many tries.
const REFUSALS_MAX: u32 = 3;
/// Clients are told why a payment waits once it has taken this long.
const QUIET_MS: u64 = 5_000;

/// The payments of one task.
#[derive(Debug, Default)]
pub(super) struct Payments {
    tabs: BTreeMap<TabId, Progress>,
    /// When each host was last paid.
    paid_at: BTreeMap<NodeId, TimeMs>,
}

/// The payment of one tab, over all its tries.
#[derive(Debug)]
struct Progress {
    step: Step,
    began: TimeMs,
    retries: u32,
    refusals: u32,
    /// The latest reason why the payment had to wait.
    obstacle: Option<Failure>,
}

#[derive(Debug)]
enum Step {
    Idle {
        until: TimeMs,
    },
    /// The host was asked to sum these receipts.
    Summing(Vec<TaskReceipt>),
    Paying(Payment, Awaited),
    GivenUp(Failure),
}

/// What a [`Payment`] waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Awaited {
    Time(TimeMs),
    Wallet,
    /// The sync of results with this number.
    Sync(u64),
}

impl Payments {
    /// Returns why a tab's payment was given up, if it was.
    pub(super) fn failure_of(&self, tab: &TabId) -> Option<&Failure> {
        match &self.tabs.get(tab)?.step {
            Step::GivenUp(failure) => Some(failure),
            _ => None,
        }
    }

    /// Fails if the task could not pay a host, which must then get no more orders.
    pub(super) fn check_host(&self, host: NodeId) -> Result<(), Failure> {
        let mut tabs = self.tabs.keys().filter(|tab| tab.host == host);
        match tabs.find_map(|tab| self.failure_of(tab)) {
            Some(failure) => Err(failure.clone().context("cannot pay for a result")),
            None => Ok(()),
        }
    }

    fn set_step(&mut self, tab: TabId, step: Step, now: TimeMs) {
        self.progress(tab, now).step = step;
    }

    fn progress(&mut self, tab: TabId, now: TimeMs) -> &mut Progress {
        self.tabs.entry(tab).or_insert(Progress {
            step: Step::Idle { until: now },
            began: now,
            retries: 0,
            refusals: 0,
            obstacle: None,
        })
    }
}

impl<E: Effects> Driver<'_, E> {
    /// Returns whether each tab is paid or was given up.
    pub fn is_paid_up(&self) -> bool {
        let record = self.effects.record();
        let mut tabs = record.tabs().keys();
        tabs.all(|tab| self.payments.failure_of(tab).is_some())
    }

    /// Returns what a slow payment waits for if that holds up the task, as text that follows "the
    /// task is".
    pub fn payment_delay(&self) -> Option<String> {
        let mut attempts = self.attempts.values();
        let is_awaited =
            attempts.any(|it| matches!(it.state, State::Withheld { .. } | State::Funding(_)));
        if !is_awaited && !self.has_ended() {
            return None;
        }

        let now = self.effects.now();
        let slow = self.payments.tabs.values().find(|progress| {
            !matches!(progress.step, Step::GivenUp(_)) && now.since_ms(progress.began) > QUIET_MS
        })?;
        let pending = Failure::unavailable("a payment is not final yet");
        Some(waiting_reason(slow.obstacle.as_ref().unwrap_or(&pending)))
    }

    /// Continues the payments that were in progress before a restart.
    pub(super) fn resume_payments(&mut self) {
        let record = self.effects.record();
        let begun = record
            .tabs()
            .iter()
            .filter_map(|(id, tab)| Some((*id, tab.payment?)));
        let begun: Vec<_> = begun.collect();
        drop(record);

        for (tab, (invoice, stage)) in begun {
            match stage {
                // The journal may have lost records, and another escrow in those may have paid it.
                Stage::New if self.effects.check_may_pay().is_err() => {
                    let failure = Failure::unavailable("the payment was interrupted");
                    self.effects.log(Event::PaymentFailed { tab, failure });
                    continue;
                }
                // The clock was set back. Log the signature again with the current time, or the
                // payment would wait until the clock catches up.
                Stage::Signed(opening) if opening.signed_at > self.effects.system_time() => {
                    let escrow = opening.escrow;
                    self.effects.log(Event::EscrowSigned { tab, escrow });
                }
                _ => {}
            }
            self.start_payment(tab, &invoice);
        }
    }

    /// Starts the payments that are due, and continues those whose wait is over.
    pub(super) fn pay_tabs(&mut self) {
        let now = self.effects.now();
        let tabs: Vec<TabId> = self.effects.record().tabs().keys().copied().collect();
        for tab in tabs {
            match self.payments.tabs.get(&tab).map(|progress| &progress.step) {
                None if self.is_due(&tab) => self.begin_payment(tab),
                Some(Step::Idle { until }) if *until <= now => self.begin_payment(tab),
                Some(Step::Paying(_, Awaited::Time(at))) if *at <= now => self.step_payment(tab),
                _ => {}
            }
        }
    }

    /// Returns whether a payment is about to restore the task's credit with a host.
    pub(super) fn expects_credit(&self, host: NodeId) -> bool {
        let record = self.effects.record();
        let mut tabs = record.tabs().keys().filter(|tab| tab.host == host);
        let is_owing =
            tabs.any(|tab| tab.prepaid.is_none() && self.payments.failure_of(tab).is_none());
        let paid_at = self.payments.paid_at.get(&host);
        is_owing || paid_at.is_some_and(|at| self.effects.now().since_ms(*at) < CREDIT_RETURN_MS)
    }

    /// Checks the host's sum of a tab's receipts, and pays it.
    pub(super) fn on_summed(&mut self, tab: TabId, sum: Result<Box<TaskReceipt>, Failure>) {
        let Some(Step::Summing(receipts)) = self.payments.tabs.get(&tab).map(|it| &it.step) else {
            return;
        };
        let reports: Vec<_> = receipts.iter().map(|receipt| receipt.report).collect();
        let checked = sum.and_then(|sum| {
            let is_right =
                Some(sum.report) == sum_reports(&reports) && self.effects.is_signed(&sum);
            if is_right {
                Ok(*sum)
            } else {
                Err(Failure::failed("the host has signed a wrong sum"))
            }
        });

        // If the host gives no valid sum, for example because it is offline, pay one receipt at a
        // time.
        let oldest = receipts.first().copied();
        match (
            checked,
            oldest.filter(|receipt| self.effects.is_signed(receipt)),
        ) {
            (Ok(receipt), _) | (Err(_), Some(receipt)) => self.invoice(tab, receipt),
            (Err(failure), None) => {
                let unpayable =
                    format!("the ledger no longer knows the keys of its receipt, and {failure}");
                self.on_payment_failed(tab, Failure::failed(unpayable));
            }
        }
    }

    pub(super) fn on_submitted(&mut self, tab: TabId, answer: Answer) {
        if let Answer::Final(outcome) = &answer {
            self.effects.log(Event::FeePaid(outcome.fee()));
        }
        if let Some(Step::Paying(payment, _)) =
            self.payments.tabs.get_mut(&tab).map(|it| &mut it.step)
        {
            payment.on_answer(answer);
            self.step_payment(tab);
        }
    }

    /// Releases the escrows that have waited for the sync of results with this number.
    pub(super) fn on_escrows_synced(&mut self, sync: u64, synced: &Result<(), Failure>) {
        let mut committed = Vec::new();
        for (tab, progress) in &mut self.payments.tabs {
            if let Step::Paying(payment, Awaited::Sync(needed)) = &mut progress.step
                && *needed <= sync
            {
                payment.on_committed(synced.clone());
                committed.push(*tab);
            }
        }
        for tab in committed {
            self.step_payment(tab);
        }
    }

    /// Returns whether to pay a tab now: because something waits for that, or it is large or old.
    fn is_due(&self, id: &TabId) -> bool {
        let is_withholding = self.attempts.iter().any(|((_, on), attempt)| {
            on.host == id.host && matches!(attempt.state, State::Withheld { .. })
        });
        if !self.is_working() || id.prepaid.is_some() || is_withholding || self.awaits_settlement()
        {
            return true;
        }

        let record = self.effects.record();
        let credit = CreditLimits::PUBLIC.for_account(record.paid_to(id.host));
        record.tabs().get(id).is_some_and(|tab| {
            tab.price().0 >= credit.0 / CREDIT_DIVISOR
                || tab.charges.len() >= MAX_RECEIPT_RUNS as usize
                || self.effects.system_time().0.abs_diff(tab.since.0) >= TAB_MS
        })
    }

    /// Pays a tab's only receipt, or first asks its host to sum several.
    fn begin_payment(&mut self, tab: TabId) {
        let now = self.effects.now();
        if let Err(failure) = self.effects.check_may_pay() {
            self.payments
                .set_step(tab, Step::GivenUp(failure.clone()), now);
            return self.effects.log(Event::PaymentFailed { tab, failure });
        }
        // The ledger would reject the receipt of a frozen agent, and take a fee for that.
        if let Some(freeze) = self.effects.freeze_of(Some(tab.agent)) {
            self.payments.progress(tab, now).obstacle = Some(freeze);
            return;
        }

        let receipts = self.effects.record().tabs().get(&tab).map(oldest_receipts);
        let receipts = receipts.unwrap_or_default();
        if let [receipt] = receipts.as_slice()
            && self.effects.is_signed(receipt)
        {
            return self.invoice(tab, *receipt);
        }
        self.payments
            .set_step(tab, Step::Summing(receipts.clone()), now);
        self.effects.sum_receipts(tab, receipts);
    }

    /// Stores what is about to be paid, and starts the payment.
    fn invoice(&mut self, tab: TabId, receipt: TaskReceipt) {
        let terms = match self.effects.charge_terms() {
            Ok(terms) => terms,
            Err(failure) => return self.on_payment_failed(tab, failure),
        };
        let reserve = terms.reserve(receipt.report.price).total();

        // A vote may have raised the charges since the runs.
        let runs = receipt.report.runs as usize;
        let counted = self
            .effects
            .record()
            .tabs()
            .get(&tab)
            .map(|it| it.cost_max_of(runs));
        let allowed = self.room().saturating_add(counted.unwrap_or_default());
        let needed = receipt.report.price.saturating_add(reserve);
        if needed > allowed {
            let short =
                format!("the payment needs {needed}, but the task's limit leaves {allowed}");
            return self.on_payment_failed(tab, Failure::limit_reached(short));
        }

        let deficit_ug = self.effects.record().deficit_ug();
        let invoice = Invoice {
            receipt,
            reserve,
            deficit_ug,
            extra_ug: self.effects.take_extra_ug(),
        };
        self.effects.log(Event::Invoiced {
            tab,
            invoice: Box::new(invoice),
        });
        self.start_payment(tab, &invoice);
    }

    fn start_payment(&mut self, tab: TabId, invoice: &Invoice) {
        let (module, capability) = self.submission.program();
        let open = EscrowOpen {
            task: self.submission.spec.id,
            module,
            capability,
            parts: 1,
            amount_per_part: invoice.receipt.report.price,
            reserve_per_part: invoice.reserve,
            release_deadline: self.effects.system_time().plus_ms(ESCROW_MS),
            mandate: self.effects.record().mandate().cloned(),
            listing: self.submission.listing,
            purpose: self.submission.spec.options.purpose.unwrap_or_default(),
        };
        let release = EscrowRelease {
            escrow: EscrowId::ZERO,
            receipt: invoice.receipt,
            deficit_ug: invoice.deficit_ug,
            extra_ug: invoice.extra_ug,
        };

        let now = self.effects.now();
        let paying = Step::Paying(Payment::new(open, release), Awaited::Time(now));
        self.payments.set_step(tab, paying, now);
        self.step_payment(tab);
    }

    /// Carries out the next action of a tab's [`Payment`].
    fn step_payment(&mut self, tab: TabId) {
        let now = self.effects.now();
        let stored = self
            .effects
            .record()
            .tabs()
            .get(&tab)
            .and_then(|it| it.payment);
        let progress = self.payments.progress(tab, now);
        let (Step::Paying(payment, awaited), Some((_, stage))) = (&mut progress.step, stored)
        else {
            return;
        };

        match payment.step(stage, self.effects.ledger()) {
            Action::Submit(operation) => {
                *awaited = Awaited::Wallet;
                self.effects.submit(tab, *operation);
            }
            Action::Commit(_) if Safeguard::SyncBeforePayment.is_on() => {
                // The same sync stores the results that are about to be paid.
                self.effects.log(Event::EscrowOpened { tab });
                *awaited = Awaited::Sync(self.result_syncs.request());
            }
            Action::Commit(_) => {
                payment.on_committed(Ok(()));
                *awaited = Awaited::Time(now);
            }
            Action::Wait { delay_ms, cause } => {
                *awaited = Awaited::Time(now.plus_ms(delay_ms));
                progress.obstacle = Some(cause);
            }
            Action::Finish(Ok(paid)) => self.on_paid(tab, &paid),
            Action::Finish(Err(failure)) => self.on_payment_failed(tab, failure),
        }
    }

    fn on_paid(&mut self, tab: TabId, paid: &Paid) {
        let settlement = paid.released.map(|released| Settlement {
            price: released.price,
            credits_ug: released.credits_ug,
            waived_premium: self.effects.waived_premium(&released.price),
        });
        let release = paid.release;
        self.effects.log(Event::Paid {
            tab,
            release,
            settlement,
        });
        if let Some(release) = release {
            self.effects.show_payment(tab.host, release);
        }

        self.payments.tabs.remove(&tab);
        self.payments.paid_at.insert(tab.host, self.effects.now());
    }

    /// Tries a payment again after a backoff, or gives it up.
    fn on_payment_failed(&mut self, tab: TabId, failure: Failure) {
        let now = self.effects.now();
        let progress = self.payments.progress(tab, now);
        let is_transient = matches!(
            failure.code,
            FailureCode::Unavailable | FailureCode::Frozen | FailureCode::Internal
        );
        progress.refusals = progress.refusals.saturating_add((!is_transient).into());

        let is_hopeless =
            progress.refusals >= REFUSALS_MAX || now.since_ms(progress.began) > KEEP_MS;
        progress.step = if is_hopeless {
            Step::GivenUp(failure.clone())
        } else {
            Step::Idle {
                until: now.plus_ms(RETRY.delay_ms(progress.retries)),
            }
        };
        progress.retries = progress.retries.saturating_add(1);
        progress.obstacle = Some(failure.clone());
        self.effects.log(Event::PaymentFailed { tab, failure });
    }
}

/// Returns as many of a tab's receipts as one sum can have.
fn oldest_receipts(tab: &Tab) -> Vec<TaskReceipt> {
    let oldest = tab.charges.iter().take(MAX_RECEIPT_RUNS as usize);
    oldest.map(|charge| charge.receipt).collect()
}
