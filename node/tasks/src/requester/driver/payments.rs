//! The effects with which a driver pays: the ledger, the wallet and the hosts' tabs.

use std::sync::Arc;

use mesh30k_backoff::Backoff;
use mesh30k_ledger::features::escrow::{TaskReceipt, TaskReport};
use mesh30k_ledger::features::pricing::{ChargeTerms, Price};
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::query;
use mesh30k_ledger::rejection::Rejection;
use mesh30k_ledger::types::{NodeId, TxId, Uftns};
use mesh30k_payments::payment::LedgerView;
use mesh30k_runtime::supervise::spawn;
use mesh30k_tasks_core::driver::{Funds, PaymentEffects};
use mesh30k_tasks_core::record::{Event, TabId};
use mesh30k_tasks_wire::{PaidRequest, SumRequest};
use mesh30k_types::failure::Failure;

use super::effects::{Completion, NodeEffects};
use crate::payment::submit;

/// Part of the balance that is never spent on runs, so that the node can pay its transaction fees.
const FEE_RESERVE: Uftns = Uftns(1_000);
/// Number of tries to notify a host of a payment. The host may be busy, or behind on the ledger.
const SHOW_TRIES: u32 = 4;
const SHOW_RETRY: Backoff = Backoff::from_millis(1_000, 8_000);

impl PaymentEffects for NodeEffects<'_> {
    fn ledger(&self) -> &dyn LedgerView {
        &*self.shared.context.services
    }

    fn check_may_pay(&self) -> Result<(), Failure> {
        self.shared.task.check_may_pay()
    }

    fn funds(&self) -> Result<Funds, Failure> {
        let context = &self.shared.context;
        let ledger = context.services.ledger.reader();
        let submission = self.shared.task.submission();
        let task = submission.spec.id;
        let account = ledger.read(|state| query::account(state, &submission.payer))?;
        let balance = account.unwrap_or_default().balance;
        let free = balance.saturating_sub(context.commitments.of_others(submission.payer, task));

        let mandate = self.shared.task.record().mandate().cloned();
        let Some(mandate) = mandate else {
            let spendable = free.saturating_sub(FEE_RESERVE);
            return Ok(Funds { balance, spendable });
        };
        let spender = context.services.account();
        let checked =
            ledger.read(|state| query::check_mandate(state, &mandate, &spender, &task, free))?;
        let spendable = match checked {
            Ok(()) => free,
            Err(Rejection::MandateExceeded { left, .. }) => left,
            Err(rejection) => return Err(Failure::budget(rejection.to_string())),
        };
        Ok(Funds { balance, spendable })
    }

    fn charge_terms(&self) -> Result<ChargeTerms, Failure> {
        let submission = self.shared.task.submission();
        let ledger = self.shared.context.services.ledger.reader();
        Ok(ledger.read(|state| {
            let regions = query::regions(state)?;
            query::charge_terms(state, &submission.payer, submission.listing, &regions)
        })?)
    }

    fn expected_price(&self, report: &TaskReport) -> Option<Price> {
        let submission = self.shared.task.submission();
        let ledger = self.shared.context.services.ledger.reader();
        let price = ledger.read(|state| {
            query::expected_price(state, &submission.payer, submission.listing, report)
        });
        price
            .inspect_err(|error| tracing::debug!(%error, "cannot read the expected price of a run"))
            .ok()
            .flatten()
    }

    fn waived_premium(&self, price: &Price) -> Uftns {
        let payer = self.shared.task.submission().payer;
        let ledger = self.shared.context.services.ledger.reader();
        // The figure is only informational, so a failed read must not hold up the payment.
        let waived = ledger.read(|state| query::waived_premium(state, &payer, price));
        waived
            .inspect_err(|error| tracing::debug!(%error, "cannot read the waived premium"))
            .unwrap_or_default()
    }

    fn is_signed(&self, receipt: &TaskReceipt) -> bool {
        self.shared.context.services.is_signed(receipt)
    }

    fn take_extra_ug(&mut self) -> u64 {
        self.shared.task.take_extra_ug()
    }

    fn sum_receipts(&mut self, tab: TabId, receipts: Vec<TaskReceipt>) {
        self.start(async move |shared| {
            let sum = shared.context.call(tab.host, SumRequest(receipts)).await;
            Completion::Summed(tab, sum.map_err(|error| error.into_failure(tab.host)))
        });
    }

    fn submit(&mut self, tab: TabId, operation: Operation) {
        tracing::debug!(host = %tab.host, operation = operation.name(), "paying a tab");
        let is_opening = matches!(operation, Operation::EscrowOpen(_));
        self.start(async move |shared| {
            let on_signed = |escrow| {
                if is_opening {
                    shared.task.log(Event::EscrowSigned { tab, escrow });
                }
                Ok(())
            };
            Completion::Submitted(
                tab,
                submit(&shared.context.services, operation, on_signed).await,
            )
        });
    }

    fn show_payment(&mut self, host: NodeId, release: TxId) {
        let context = Arc::clone(&self.shared.context);
        let shutdown = context.services.shutdown.clone();
        let show = async move {
            for retries in 0..SHOW_TRIES {
                match context.call(host, PaidRequest { release }).await {
                    Ok(()) => return,
                    Err(error) => tracing::debug!(%host, %error, "cannot show a payment"),
                }
                tokio::time::sleep(SHOW_RETRY.delay(retries)).await;
            }
        };
        spawn("task-paid", shutdown.run_until_cancelled_owned(show));
    }
}
