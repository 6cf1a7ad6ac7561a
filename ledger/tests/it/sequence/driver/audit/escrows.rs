//! Auditor model of escrows, mandates and false receipts.

use super::Auditor;
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::operation::{EscrowDelegate, EscrowOpen, ProveFalseReceipt};
use mesh30k_ledger::types::{AccountId, Hash, TxId};
use std::collections::BTreeSet;

pub struct Locked {
    pub opener: AccountId,
    pub manager: AccountId,
    /// The task of the mandate that funded the escrow. Each of the clients' mandates has its own task.
    pub mandate: Option<Hash>,
    pub amount: i128,
    pub reserve: i128,
    /// Whether the opener was on the access list when the escrow was opened.
    pub listed: bool,
    pub open_parts: i128,
    pub released: BTreeSet<u32>,
}

impl Locked {
    pub const fn new(opener: AccountId, listed: bool, amount: i128, reserve: i128, open_parts: i128) -> Self {
        Self { opener, manager: opener, mandate: None, amount, reserve, listed, open_parts, released: BTreeSet::new() }
    }

    pub fn must_obey(&self, sender: AccountId) {
        assert!(sender == self.opener || sender == self.manager, "audit: a stranger moved an escrow");
    }
}

impl Auditor {
    pub(super) fn open(&mut self, sender: AccountId, id: TxId, op: &EscrowOpen) {
        let (amount, reserve) = (i128::from(op.amount_per_part.0), i128::from(op.reserve_per_part.0));
        let total = i128::from(op.parts) * (amount + reserve);
        let terms = op.mandate.as_ref().map(|mandate| mandate.terms);
        if let Some(terms) = terms {
            assert!(terms.spender == sender && terms.task == op.task && self.now < terms.expires, "audit: bad mandate");
            if self.mandates.contains_key(&terms.task) {
                self.reach("mandate used again");
            }
            let used = self.mandates.entry(terms.task).or_default();
            *used += total;
            assert!(*used <= i128::from(terms.limit.0), "audit: a mandate was exceeded");
        }
        let opener = terms.map_or(sender, |terms| terms.payer);
        self.debit(opener, total);
        let locked = Locked::new(opener, self.books[&opener].listed, amount, reserve, i128::from(op.parts));
        self.escrows.insert(id, Locked { manager: sender, mandate: terms.map(|terms| terms.task), ..locked });
    }

    pub(super) fn delegate(&mut self, sender: AccountId, op: &EscrowDelegate) {
        let locked = self.escrows.get_mut(&op.escrow).expect("audit: an unknown escrow was delegated");
        assert_eq!(locked.opener, sender, "audit: only the opener may delegate");
        locked.manager = op.manager;
    }

    pub(super) fn cancel(&mut self, sender: AccountId, id: TxId) {
        self.escrows[&id].must_obey(sender);
        assert!(self.order(&id).is_none(), "audit: a market order was cancelled");
        self.refund(id);
    }

    pub(super) fn refund(&mut self, id: TxId) {
        let locked = self.escrows.get(&id).expect("audit: an unknown escrow was refunded");
        let opener = locked.opener;
        self.give_back(id, locked.open_parts * (locked.amount + locked.reserve));
        self.escrows.remove(&id);
        self.quota_freed(opener, id);
    }

    /// Returns unspent funds to the opener and to its mandate.
    pub(super) fn give_back(&mut self, id: TxId, amount: i128) {
        let Locked { opener, mandate, .. } = self.escrows[&id];
        self.credit(opener, amount);
        if let Some(task) = mandate {
            *self.mandates.entry(task).or_default() -= amount;
        }
    }

    pub(super) fn false_receipt(&mut self, prover: AccountId, op: &ProveFalseReceipt) {
        let validators: BTreeSet<_> = op.attestations.iter().map(|attestation| attestation.validator).collect();
        assert!(validators.len() >= 3, "audit: a host was slashed without a quorum");
        let host = crate::common::id_of(&crate::common::key(op.receipt.report.host.0 as u8));
        self.punish(host, StakeRole::Host, prover);
        self.reach("false receipt proven");
    }
}
