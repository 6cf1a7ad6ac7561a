//! Auditor model of deposits and treasury payments. It takes each tally from the ledger, because
//! `governance::model` already checks tallies.

use super::Auditor;
use mesh30k_ledger::codec::decode;
use mesh30k_ledger::features::governance::{Proposal, ProposalKind, ProposalStatus};
use mesh30k_ledger::outcome::DueEvent;
use mesh30k_ledger::state::ChangeSet;
use mesh30k_ledger::types::{AccountId, ProposalId};

pub const DEPOSIT: i128 = 1_000_000;

pub struct ProposalModel {
    /// The author, until the deposit is released.
    depositor: Option<AccountId>,
    /// The recipient and the amount of a treasury payment.
    payment: Option<(AccountId, i128)>,
}

impl Auditor {
    pub(super) fn proposed(&mut self, author: AccountId, kind: &ProposalKind) {
        self.debit(author, DEPOSIT);
        let payment = if let ProposalKind::Treasury(it) = kind {
            Some((it.to, it.amount.0.into()))
        } else {
            None
        };
        self.proposals.push(ProposalModel {
            depositor: Some(author),
            payment,
        });
    }

    /// Releases the deposit of a proposal whose votes have been counted.
    pub fn counted(&mut self, event: &DueEvent, changes: &ChangeSet) {
        let DueEvent::Proposal {
            proposal: id,
            status,
        } = event
        else {
            return;
        };
        let bytes = changes[&[b"gp".as_slice(), &id.0.to_be_bytes()].concat()]
            .as_ref()
            .unwrap();
        let Proposal {
            tally, total_power, ..
        } = decode(bytes, bytes.len()).unwrap();
        let turnout = tally.yes + tally.no + tally.abstain;
        let is_serious = 100 * turnout >= total_power && 10 * tally.yes >= turnout;
        self.release_deposit(
            *id,
            if is_serious || *status != ProposalStatus::Defeated {
                DEPOSIT
            } else {
                0
            },
        );
    }

    pub(super) fn release_deposit(&mut self, id: ProposalId, refund: i128) {
        if let Some(author) = self.proposals[id.0 as usize - 1].depositor.take() {
            self.credit(author, refund);
            self.treasury += DEPOSIT - refund;
        }
    }

    pub(super) fn proposal(&mut self, id: ProposalId, status: ProposalStatus) {
        if let Some((to, amount)) = self.proposals[id.0 as usize - 1].payment
            && status == ProposalStatus::Executed
        {
            self.treasury -= amount;
            self.credit(to, amount);
        }
    }
}
