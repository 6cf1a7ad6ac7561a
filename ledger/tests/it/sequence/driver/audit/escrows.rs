//! Auditor model of escrows, mandates and false receipts.

use super::Auditor;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::operation::{EscrowOpen, ProveFalseReceipt};
use mesh30k_ledger::types::{AccountId, Hash, TxId};
use std::collections::BTreeSet;

pub struct Locked {
    pub opener: AccountId,
    pub manager: AccountId,
    /// The task of the mandate that funded the escrow. Each of the clients' mandates has its own
    /// task.
    pub mandate: Option<Hash>,
    pub amount: i128,
    pub reserve: i128,
    /// Whether the opener was on the access list when the escrow was opened.
    pub listed: bool,
    pub listing: Option<Hash>,
    /// The listing's royalty when the escrow was opened.
    pub royalty_ppm: i128,
    pub open_parts: i128,
    pub released: BTreeSet<u32>,
}

impl Locked {
    pub fn must_obey(&self, sender: AccountId) {
        assert!(
            sender == self.opener || sender == self.manager,
            "audit: a third account moved an escrow"
        );
    }
}

impl Auditor {
    pub(super) fn open(&mut self, sender: AccountId, id: TxId, op: &EscrowOpen) {
        let amount = i128::from(op.amount_per_part.0);
        let reserve = i128::from(op.reserve_per_part.0);
        let total = i128::from(op.parts) * (amount + reserve);
        let terms = op.mandate.as_ref().map(|mandate| mandate.terms);
        if let Some(terms) = terms {
            assert!(
                terms.spender == sender && terms.task == op.task && self.now < terms.expires,
                "audit: bad mandate"
            );
            if self.mandates.contains_key(&terms.task) {
                self.reach("mandate used again");
            }
            let used = self.mandates.entry(terms.task).or_default();
            *used += total;
            assert!(
                *used <= i128::from(terms.limit.0),
                "audit: a mandate was exceeded"
            );
        }
        let opener = terms.map_or(sender, |terms| terms.payer);
        self.debit(opener, total);
        let royalty_ppm = op
            .listing
            .map_or(0, |listing| self.royalty_ppm(&listing, op.module));
        let locked = Locked {
            opener,
            manager: sender,
            mandate: terms.map(|terms| terms.task),
            amount,
            reserve,
            listed: self.books[&opener]
                .region
                .is_some_and(|region| self.regions.access_list.contains(&region)),
            listing: op.listing,
            royalty_ppm,
            open_parts: op.parts.into(),
            released: BTreeSet::new(),
        };
        self.escrows.insert(id, locked);
        self.set_deadline(id, op.release_deadline);
    }

    pub(super) fn cancel(&mut self, sender: AccountId, id: TxId) {
        self.escrows[&id].must_obey(sender);
        self.refund(id);
    }

    pub(super) fn refund(&mut self, id: TxId) {
        let locked = self
            .escrows
            .get(&id)
            .expect("audit: an unknown escrow was refunded");
        self.give_back(id, locked.open_parts * (locked.amount + locked.reserve));
        self.escrows.remove(&id);
        self.clock.ends.remove(&id);
    }

    /// Returns unspent funds to the opener and to the mandate.
    pub(super) fn give_back(&mut self, id: TxId, amount: i128) {
        let Locked {
            opener, mandate, ..
        } = self.escrows[&id];
        self.credit(opener, amount);
        if let Some(task) = mandate {
            *self.mandates.entry(task).or_default() -= amount;
        }
    }

    pub(super) fn false_receipt(&mut self, prover: AccountId, op: &ProveFalseReceipt) {
        let validators: BTreeSet<_> = op
            .attestations
            .iter()
            .map(|attestation| attestation.validator)
            .collect();
        assert!(
            validators.len() >= 3,
            "audit: a host was slashed without a quorum"
        );
        let host = crate::common::id_of(&crate::common::key(op.receipt.report.host.0 as u8));
        self.punish(host, StakeRole::Host, prover);
        self.reach("false receipt proven");
    }
}
