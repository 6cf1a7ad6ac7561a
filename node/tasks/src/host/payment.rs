//! The optional step of payment: a paid run continues only while an escrow backs it, and its result
//! is encrypted.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_api::resources::OfferState;
use mesh30k_blobs::Lease;
use mesh30k_ledger::types::{AccountId, Hash, NetworkKind, NodeId, SpanMs, TimeMs, Uftns};
use mesh30k_runtime::clock::monotonic;
use mesh30k_sandbox::StartGate;
use mesh30k_tasks_core::credit::Credit;
use mesh30k_tasks_core::order::{Order, Slot, Work, fuel_for, job_price};
use mesh30k_tasks_core::run::{Billing, Funds, RunEvent};
use mesh30k_types::failure::{Failure, FailureCode};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use super::backing::Backing;
use super::results::RunResult;
use super::run::Run;
use super::{Host, HostedPart};
use crate::wire::Delivery;

/// Interval at which a run is checked for a closed escrow or a silent requester.
const CHECK_EVERY_MS: u64 = 250;
/// A job is stopped if its requester is silent for this long. A call to an attached agent may have
/// effects, so it continues until its escrow closes.
const SILENCE_MAX_MS: u64 = 60_000;
/// Nobody pays for the wait of a ready run, so on a public network it is at most this long.
const PUBLIC_HOLD_MAX: SpanMs = SpanMs(60_000);
/// Maximum number of deliveries of one result. Each new order encrypts the output again.
const DELIVERIES_MAX: u32 = 4;

/// The latest order for a paid run, as the host accepted it.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct PaymentTerms {
    pub(super) order: Order,
    /// The task id in the order's escrow.
    pub(super) task: Hash,
    /// The rate that the host charges. The first order fixes it.
    pub(super) rate: Uftns,
    /// The account of the requester's node.
    pub(super) account: AccountId,
    /// True for a WASI job, and false for a call to an attached agent.
    pub(super) is_job: bool,
}

/// The payment of one run.
pub(super) struct Payment {
    terms: watch::Sender<PaymentTerms>,
    /// The delivery for the latest order, with the lease of its encrypted output if that is a blob.
    sealed: Mutex<Option<(Delivery, Option<Lease>)>>,
    time: Mutex<SpentTime>,
}

/// The time that a run has cost this host, in case it is never paid.
struct SpentTime {
    started: TimeMs,
    /// When the execution has ended.
    ended: Option<TimeMs>,
    /// The time during which the owner's programs used every core, or the run was frozen.
    starved_ms: u64,
    /// The time during which the run was ready and waited for its start.
    held_ms: u64,
}

impl PaymentTerms {
    pub(super) fn billing(&self) -> Billing {
        Billing::Paid {
            funds: self.funds(),
            is_job: self.is_job,
        }
    }

    /// Returns the fuel that the order's limit pays for.
    pub(super) fn fuel(&self) -> u64 {
        fuel_for(self.rate, self.order.limit)
    }

    fn funds(&self) -> Funds {
        Funds::from(&self.order)
    }
}

impl Payment {
    pub(super) fn new(terms: PaymentTerms) -> Self {
        let time = SpentTime {
            started: monotonic(),
            ended: None,
            starved_ms: 0,
            held_ms: 0,
        };
        Self {
            terms: watch::Sender::new(terms),
            sealed: Mutex::default(),
            time: Mutex::new(time),
        }
    }

    pub(super) fn terms(&self) -> PaymentTerms {
        *self.terms.borrow()
    }

    pub(super) fn set_terms(&self, terms: PaymentTerms) {
        self.terms.send_replace(terms);
    }

    /// Returns the encrypted result, once it was made.
    pub(super) fn delivery(&self) -> Option<Delivery> {
        self.sealed
            .lock()
            .as_ref()
            .map(|(delivery, _)| delivery.clone())
    }

    /// Stops counting the time. A run that this host has turned away costs its requester no credit.
    pub(super) fn on_ended(&self, failure: Option<&Failure>) {
        let is_turned_away = |code| {
            matches!(
                code,
                FailureCode::Busy | FailureCode::Draining | FailureCode::Preempted
            )
        };
        let mut time = self.time.lock();
        time.ended = Some(if failure.is_some_and(|it| is_turned_away(it.code)) {
            time.started
        } else {
            monotonic()
        });
    }

    /// Enters the run's time into its requester's credit.
    pub(super) fn account_for(&self, credit: &mut Credit, is_paid: bool) {
        let PaymentTerms {
            account, is_job, ..
        } = self.terms();
        let time = self.time.lock();
        // The time includes compiling and pauses. That of a call does not count, because a person
        // may take hours.
        let wall_ms = if is_job {
            time.ended.unwrap_or_else(monotonic).since_ms(time.started)
        } else {
            0
        };
        let occupied_ms = wall_ms.saturating_sub(time.starved_ms);
        // The price does not cover the wait for a start time.
        let unpaid_ms = if is_paid {
            time.held_ms
        } else {
            occupied_ms.max(time.held_ms)
        };
        if unpaid_ms > 0 {
            credit.on_unpaid(account, unpaid_ms, monotonic());
        }
        if is_paid {
            credit.on_paid(&account, occupied_ms.saturating_sub(time.held_ms));
        }
    }

    /// Counts `elapsed_ms` as held time if the run waits for its start. Fails if a stranger has
    /// held it for too long.
    fn count_hold(
        &self,
        gate: &StartGate,
        elapsed_ms: u64,
        kind: NetworkKind,
    ) -> Result<(), Failure> {
        let Some(progress) = gate.progress().map(|progress| *progress.borrow()) else {
            return Ok(());
        };
        if !progress.is_ready || progress.at.is_some_and(|at| at.remaining().is_zero()) {
            return Ok(());
        }
        let mut time = self.time.lock();
        time.held_ms = time.held_ms.saturating_add(elapsed_ms);
        if kind.is_membership_closed() || progress.at.is_some() || time.held_ms <= PUBLIC_HOLD_MAX.0
        {
            return Ok(());
        }
        Err(Failure::unavailable(format!(
            "the job got no start time within {PUBLIC_HOLD_MAX} of being ready"
        )))
    }
}

impl Host {
    /// Returns once a paid run in progress will not be paid.
    pub(super) async fn unpaid(&self, run: &Run, work: &Work) -> Failure {
        let Some(payment) = &run.payment else {
            return pending().await;
        };
        let mut funded = monotonic();
        let mut last_frozen = None;
        loop {
            sleep(Duration::from_millis(CHECK_EVERY_MS)).await;
            if let Err(failure) =
                payment.count_hold(&run.gate, CHECK_EVERY_MS, self.services.kind())
            {
                return failure;
            }
            // A machine that is only busy still gives each running job a whole core.
            if self.services.resources.latest().offer.state == OfferState::Saturated
                || run.gate.is_frozen()
            {
                payment.time.lock().starved_ms += CHECK_EVERY_MS;
            }
            let terms = payment.terms();
            let covered = match self.current_backing(run.key.requester, &terms.order) {
                Ok(backing) => backing.map(|it| it.covers(&terms.order, work, terms.account)),
                Err(failure) => return failure,
            };
            // After a freeze, the requester may have to replace an expired escrow.
            last_frozen = run.gate.is_frozen().then(monotonic).or(last_frozen);
            if last_frozen.is_some_and(|at| monotonic().since_ms(at) < SILENCE_MAX_MS) {
                funded = monotonic();
                continue;
            }
            // The requester of a paused job may close the escrow in order to open a larger one.
            if !run.meter.is_paused() {
                if let Some(Err(refusal)) = covered {
                    return refusal;
                }
                funded = monotonic();
            }
            let waited_ms = self.silent_ms(run).max(monotonic().since_ms(funded));
            if terms.is_job && waited_ms > SILENCE_MAX_MS {
                return Failure::unavailable(
                    "the host stopped the job while it waited for the requester",
                );
            }
        }
    }

    /// Reports each time that a paid job has used up its funds.
    pub(super) async fn report_pauses(self: &Arc<Self>, run: &Run) {
        let Some(payment) = &run.payment else { return };
        let mut orders = payment.terms.subscribe();
        loop {
            let terms = *orders.borrow_and_update();
            tokio::select! {
                biased;
                _ = orders.changed() => continue,
                () = run.meter.paused() => {}
            }
            let least = job_price(terms.rate, run.meter.used())
                .max(Uftns(terms.order.limit.0.saturating_add(1)));
            self.report(
                run,
                RunEvent::Unfunded {
                    funds: terms.funds(),
                    least,
                },
            );
            drop(orders.changed().await);
        }
    }

    /// Encrypts and signs a paid result for the latest order, and again for each new one, until the
    /// run is forgotten.
    pub(super) async fn seal_for_each_order(self: &Arc<Self>, run: &Run) {
        if let Some((payment, result)) = run.payment.as_ref().zip(run.result.get())
            && let Some(failure) = run
                .forgotten
                .run_until_cancelled(Box::pin(self.seal(run, payment, result)))
                .await
        {
            self.report(run, RunEvent::Failed(failure));
        }
    }

    /// Returns only if the result cannot be delivered.
    async fn seal(self: &Arc<Self>, run: &Run, payment: &Payment, result: &RunResult) -> Failure {
        let mut orders = payment.terms.subscribe();
        let price = result.report.price;
        let mut deliveries = 0;
        loop {
            let terms = *orders.borrow_and_update();
            if price > terms.order.limit {
                self.report(
                    run,
                    RunEvent::Unfunded {
                        funds: terms.funds(),
                        least: price,
                    },
                );
            } else if deliveries == DELIVERIES_MAX {
                return Failure::failed(format!(
                    "the result was delivered {DELIVERIES_MAX} times without payment"
                ));
            } else {
                match self.builder.seal(run.key.requester, result, &terms).await {
                    Ok(sealed) => *payment.sealed.lock() = Some(sealed),
                    Err(failure) => return failure,
                }
                deliveries += 1;
                let Slot {
                    escrow,
                    index: part,
                } = terms.order.slot;
                self.note_hosted(HostedPart {
                    escrow: Some(escrow),
                    part,
                    price,
                    is_paid: false,
                });
                self.report(run, RunEvent::Sealed(terms.funds()));
            }
            drop(orders.changed().await);
        }
    }

    /// Forgets the run of `work` that `from` has paid from `slot`.
    pub(super) fn on_paid(self: &Arc<Self>, from: NodeId, slot: Slot, work: Hash) {
        self.update(from, |machine| machine.on_paid(from, slot, work));
        let hosted = &mut self.table.lock().hosted;
        if let Some(part) = hosted
            .iter_mut()
            .find(|it| (it.escrow, it.part) == (Some(slot.escrow), slot.index))
        {
            part.is_paid = true;
        }
    }

    /// Returns whether a requester may have an output whose payment it has not shown yet.
    pub(super) fn has_unpaid_delivery(&self) -> bool {
        let table = self.table.lock();
        table
            .runs
            .values()
            .filter_map(|run| run.payment.as_ref())
            .any(|payment| payment.sealed.lock().is_some())
    }

    /// Reads the escrow of an order. Fails if the requester was removed, because it can no longer
    /// pay.
    fn current_backing(
        &self,
        requester: NodeId,
        order: &Order,
    ) -> Result<Option<Backing>, Failure> {
        self.services.check_member(requester)?;
        Ok(self
            .services
            .ledger
            .reader()
            .read(|state| Backing::read(state, &order.slot.escrow))?)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::AgentId;
    use mesh30k_tasks_core::order::RunId;

    use super::*;

    #[test]
    fn stranger_cannot_hold_a_slot_for_free() {
        let account = AccountId([1; 20]);
        let run = RunId {
            task: Hash::ZERO,
            part: 0,
            work: Hash::ZERO,
            attempt: 0,
        };
        let slot = Slot {
            escrow: Hash::ZERO,
            index: 0,
        };
        let order = Order {
            run,
            agent: AgentId(1),
            rate: Uftns(1),
            limit: Uftns(1),
            slot,
        };
        for is_paid in [false, true] {
            let payment = Payment::new(PaymentTerms {
                order,
                task: Hash::ZERO,
                rate: Uftns(1),
                account,
                is_job: false,
            });
            let gate = StartGate::default();
            gate.hold().send_modify(|progress| progress.is_ready = true);
            payment
                .count_hold(&gate, 1_000, NetworkKind::Public)
                .unwrap();
            payment
                .count_hold(&gate, 600_000, NetworkKind::Public)
                .unwrap_err();
            let mut credit = Credit::default();
            payment.account_for(&mut credit, is_paid);
            assert!(credit.wait_ms(&account, monotonic()) > 0);
        }
    }
}
