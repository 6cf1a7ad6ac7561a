//! The host's tabs: sums its receipts for their requester, and credits the payments.

use std::sync::Arc;

use mesh30k_ledger::features::escrow::{MAX_RECEIPT_RUNS, TaskReceipt, TaskReport};
use mesh30k_ledger::features::topology::NodeRecord;
use mesh30k_ledger::operation::Operation;
use mesh30k_ledger::types::{AccountId, TxId};
use mesh30k_p2p::PeerId;
use mesh30k_payments::{Credit, Income, is_for_tokens, sum_reports};
use mesh30k_runtime::access;
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::failure::Failure;

use super::{Host, LEDGER_WAIT};
use crate::services::blocking;

/// Checking this many receipts counts as one request.
const RECEIPTS_PER_REQUEST: usize = 2;

impl Host {
    /// Signs one receipt in place of several that this host has signed. It needs no record of them,
    /// so it also works after a restart.
    pub(crate) async fn sum(
        self: &Arc<Self>,
        peer: PeerId,
        receipts: Vec<TaskReceipt>,
    ) -> Result<Box<TaskReceipt>, Failure> {
        let reports: Vec<_> = receipts.iter().map(|receipt| receipt.report).collect();
        let sum = sum_reports(&reports).filter(|sum| sum.host == self.me());
        let sum = sum.ok_or_else(|| {
            Failure::declined(format!(
                "a sum needs 1 to {MAX_RECEIPT_RUNS} receipts for one task and one agent of this host"
            ))
        })?;
        for _ in 0..receipts.len() / RECEIPTS_PER_REQUEST {
            let permit = self.services.control.admit(peer, &access::TASK.quota);
            drop(permit.map_err(|error| Failure::busy(error.to_string()))?);
        }

        let host = Arc::clone(self);
        if !blocking(move || receipts.iter().all(|receipt| host.has_signed(receipt))).await {
            return Err(Failure::declined(
                "this host has not signed all the receipts",
            ));
        }
        Ok(Box::new(self.sign(sum)?))
    }

    /// Credits the payment `release` of a task, and delivers the results that have waited for it.
    pub(crate) async fn on_paid(
        self: &Arc<Self>,
        from: &NodeRecord,
        release: TxId,
    ) -> Result<(), Failure> {
        let (income, report) = self.income(from.account, release).await?;
        if is_for_tokens(&report) {
            return Err(Failure::declined(format!(
                "transaction {release} pays for no run"
            )));
        }

        // A payment for one withheld result delivers that result, whatever the credit is.
        let table = self.table.lock();
        let prepaid = table.runs.values().find(|run| {
            run.key.requester == from.id && run.result.get().is_some_and(|it| it.report == report)
        });
        let prepaid = prepaid.map(|run| run.key);
        drop(table);

        tracing::debug!(
            requester = %from.id,
            amount = %income.amount,
            is_prepaid = prepaid.is_some(),
            "crediting a payment"
        );
        self.update(from.id, |machine| {
            machine.on_paid(income, prepaid, monotonic())
        });
        Ok(())
    }

    /// Waits briefly until `release` is final, and returns it with its report if it is a payment
    /// from `account` to this host.
    ///
    /// # Errors
    /// Fails if it is not final in time, or is not such a payment.
    pub async fn income(
        &self,
        account: AccountId,
        release: TxId,
    ) -> Result<(Income, TaskReport), Failure> {
        let ledger = &self.services.ledger;
        ledger
            .transactions()
            .wait_final(&release, LEDGER_WAIT)
            .await?;
        let proof = ledger.reader().receipt(&release);
        let proof = proof.map_err(|error| Failure::failed(error.to_string()))?;

        if let Some(proof) = proof.filter(|proof| proof.outcome.is_executed())
            && let Operation::EscrowRelease(paid) = &proof.transaction.tx.op
            && (proof.transaction.tx.account, paid.receipt.report.host) == (account, self.me())
        {
            let report = paid.receipt.report;
            let income = Income {
                account,
                amount: report.price,
                release,
                height: proof.finality.header.height,
            };
            return Ok((income, report));
        }
        Err(Failure::unavailable(format!(
            "transaction {release} is not a final payment to this host"
        )))
    }

    /// Reads or changes the credit, which model calls share with runs. `change` must not block.
    pub fn with_credit<T>(&self, change: impl FnOnce(&mut Credit) -> T) -> T {
        change(&mut self.table.lock().machine.credit)
    }

    /// Returns whether this host has signed a receipt. Either of its two signatures is enough,
    /// because the other key may have been rotated since.
    fn has_signed(&self, receipt: &TaskReceipt) -> bool {
        let ledger = self.services.ledger.reader();
        let context = ledger.context();
        let roster = ledger.roster();
        let agent = roster.agents.get(&receipt.report.agent);
        receipt.is_signed_by_host(&self.services.host_key.get().public(), &context)
            || agent.is_some_and(|agent| {
                agent.node == self.me() && receipt.is_signed_by_agent(&agent.key, &context)
            })
    }
}
