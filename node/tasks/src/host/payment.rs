//! The optional step of payment: a paid job pauses at its price limit, and the time of a run that
//! is never delivered counts against its requester.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_api::resources::OfferState;
use mesh30k_ledger::types::{AccountId, NetworkKind, SpanMs, TimeMs, Uftns};
use mesh30k_payments::UnpaidTime;
use mesh30k_runtime::clock::monotonic;
use mesh30k_sandbox::StartGate;
use mesh30k_tasks_core::order::{fuel_for, job_price};
use mesh30k_tasks_core::run::{Billing, RunEvent};
use mesh30k_types::failure::{Failure, FailureCode};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;

use super::Host;
use super::run::HostRun;

/// Interval at which a run is checked for a silent requester.
const CHECK_EVERY_MS: u64 = 250;
/// A job is stopped if its requester is silent for this long. A call to an attached agent may have
/// effects, so it continues.
const SILENCE_MAX_MS: u64 = 60_000;
/// Nobody pays for the wait of a ready run, so on a public network it is at most this long.
const PUBLIC_HOLD_MAX: SpanMs = SpanMs(60_000);

/// The latest order for a paid run, as the host accepted it.
#[derive(Clone, Copy, Debug, BorshSerialize, BorshDeserialize)]
pub(super) struct PaymentTerms {
    /// The highest price that the requester pays.
    pub(super) limit: Uftns,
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
            account: self.account,
            limit: self.limit,
            is_job: self.is_job,
        }
    }

    /// Returns the fuel that the order's limit pays for.
    pub(super) fn fuel(&self) -> u64 {
        fuel_for(self.rate, self.limit)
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
            time: Mutex::new(time),
        }
    }

    pub(super) fn terms(&self) -> PaymentTerms {
        *self.terms.borrow()
    }

    pub(super) fn set_terms(&self, terms: PaymentTerms) {
        self.terms.send_replace(terms);
    }

    /// Stops counting the time. A run that this host has turned away costs its requester nothing.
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

    /// Counts the run's time for or against its requester. A delivered run counts as paid, because
    /// the credit limit covers it.
    pub(super) fn account_for(&self, unpaid_time: &mut UnpaidTime, is_paid: bool) {
        let PaymentTerms {
            account, is_job, ..
        } = self.terms();
        let time = self.time.lock();

        // A job's time includes compiling and pauses. A call's time does not count, because a
        // person may take hours to answer.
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
            unpaid_time.on_unpaid(account, unpaid_ms, monotonic());
        }
        if is_paid {
            unpaid_time.on_paid(&account, occupied_ms.saturating_sub(time.held_ms));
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
    /// Waits until it is clear that a paid run in progress will not be paid, and returns the
    /// reason. Never returns for a free run.
    pub(super) async fn wait_until_abandoned(&self, run: &HostRun) -> Failure {
        let Some(payment) = &run.payment else {
            return pending().await;
        };

        let mut last_funded = monotonic();
        let mut last_thawed = monotonic();
        loop {
            sleep(Duration::from_millis(CHECK_EVERY_MS)).await;
            if let Err(failure) =
                payment.count_hold(&run.gate, CHECK_EVERY_MS, self.services.kind())
            {
                return failure;
            }

            // Only saturation counts as starvation. A machine that is merely busy still gives each
            // running job a whole core.
            if self.services.resources.latest().offer.state == OfferState::Saturated
                || run.gate.is_frozen()
            {
                payment.time.lock().starved_ms += CHECK_EVERY_MS;
            }

            // A removed member can no longer pay.
            if let Err(refusal) = self.services.check_member(run.key.requester) {
                return refusal.into();
            }

            // A paused job holds its memory, so its requester must raise the limit in time.
            let now = monotonic();
            if !run.meter.is_paused() {
                last_funded = now;
            }
            if run.gate.is_frozen() {
                last_thawed = now;
            }

            let waited_ms = self.silent_ms(run).max(now.since_ms(last_funded));
            if payment.terms().is_job && waited_ms.min(now.since_ms(last_thawed)) > SILENCE_MAX_MS {
                return Failure::unavailable(
                    "the host stopped the job while it waited for the requester",
                );
            }
        }
    }

    /// Reports each time that a paid job has reached its price limit.
    pub(super) async fn report_pauses(self: &Arc<Self>, run: &HostRun) {
        let Some(payment) = &run.payment else { return };
        let mut orders = payment.terms.subscribe();
        loop {
            let terms = *orders.borrow_and_update();
            tokio::select! {
                biased;
                _ = orders.changed() => continue,
                () = run.meter.paused() => {}
            }
            let least =
                job_price(terms.rate, run.meter.used()).max(Uftns(terms.limit.0.saturating_add(1)));
            self.report(
                run,
                RunEvent::Unfunded {
                    limit: terms.limit,
                    least,
                },
            );
            drop(orders.changed().await);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stranger_cannot_hold_a_slot_for_free() {
        let account = AccountId([1; 20]);
        for is_paid in [false, true] {
            let payment = Payment::new(PaymentTerms {
                limit: Uftns(1),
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
            let mut unpaid_time = UnpaidTime::default();
            payment.account_for(&mut unpaid_time, is_paid);
            assert!(unpaid_time.wait_ms(&account, monotonic()) > 0);
        }
    }
}
