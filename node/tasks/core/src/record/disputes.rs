//! Payments whose outputs the requester could not use, and their refunds.

use mesh30k_ledger::features::escrow::TaskReceipt;
use mesh30k_ledger::types::{TimeMs, TxId};
use mesh30k_types::blob::BlobRef;

use super::{PartState, Settlement, TaskRecord};
use crate::status::Stage;

/// A payment that the ledger may refund, because its key did not arrive in time or opened wrong
/// bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dispute {
    pub part: u32,
    /// The transaction that released the payment.
    pub tx: TxId,
    pub receipt: TaskReceipt,
    /// The encrypted output.
    pub sealed: BlobRef,
    /// What the payment added to the bill.
    pub settlement: Settlement,
}

impl TaskRecord {
    /// Returns the disputed payments that are not known to be refunded. Their hosts may have
    /// received some.
    pub fn disputes(&self) -> impl Iterator<Item = &Dispute> {
        self.disputes.values()
    }

    /// Returns the dispute about the payment in `tx`, unless that was refunded.
    pub fn dispute(&self, tx: &TxId) -> Option<Dispute> {
        self.disputes.get(tx).copied()
    }

    pub(super) fn on_disputed(&mut self, part: u32) {
        if let Some(PartState::Paid {
            execution,
            tx,
            settlement,
        }) = self.parts.get(part as usize)
            && !self.refunded.contains(tx)
        {
            let receipt = execution.receipt;
            let sealed = execution.output;
            self.disputes.insert(
                *tx,
                Dispute {
                    part,
                    tx: *tx,
                    receipt,
                    sealed,
                    settlement: **settlement,
                },
            );
        }
    }

    pub(super) fn on_refunded(&mut self, at: TimeMs, tx: TxId) {
        let Some(Dispute {
            part,
            receipt,
            settlement,
            ..
        }) = self.disputes.remove(&tx)
        else {
            return;
        };
        self.refunded.insert(tx);
        let price = settlement.price;
        self.bill.cost_uftns = self.bill.cost_uftns.saturating_sub(price.total);
        self.bill.royalty_uftns = self.bill.royalty_uftns.saturating_sub(price.royalty);
        self.bill.waived_premium_uftns = self
            .bill
            .waived_premium_uftns
            .saturating_sub(settlement.waived_premium);
        self.bill.credits_ug = self.bill.credits_ug.saturating_sub(settlement.credits_ug);
        let detail = format!(
            "{}, because node {} did not deliver",
            price.total, receipt.report.host
        );
        self.note(at, Some(part), Stage::Refunded, detail);
    }
}
