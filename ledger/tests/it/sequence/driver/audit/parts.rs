//! Auditor model of payments for task parts.

use super::{Auditor, Locked, MILLION, div_up};
use crate::common::{id_of, key};
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::types::{AccountId, TxId};

/// The mass that 1 uFTNS pays for at the default carbon price.
const UG_PER_UFTNS: i128 = 10;

impl Auditor {
    /// Pays for a part: the signed price, the carbon charge, the royalty, and a 20 % premium
    /// outside the access list.
    pub(super) fn settle(&mut self, sender: AccountId, escrow: TxId, report: &TaskReport) {
        let locked = self
            .escrows
            .get_mut(&escrow)
            .expect("audit: an unknown escrow was released");
        assert!(
            locked.released.insert(report.part),
            "audit: a part was paid twice"
        );
        locked.open_parts -= 1;
        locked.must_obey(sender);
        let Locked {
            opener,
            manager,
            amount,
            reserve,
            listed,
            listing,
            royalty_ppm,
            open_parts,
            ..
        } = *locked;
        let base = i128::from(report.price.0);
        let worker = id_of(&key(report.host.0 as u8));
        assert!(base <= amount, "audit: a price above the limit was paid");
        let is_own = worker == opener || worker == manager;

        let (carbon_ug, saved_ug) = self.footprint(report, worker, opener);
        let book = self.books.entry(opener).or_default();
        let offset_ug = carbon_ug
            .min(book.retired - book.offset)
            .min(reserve * UG_PER_UFTNS);
        book.offset += offset_ug;
        let premium = if listed { 0 } else { div_up(base, 5) };
        let royalty = base * royalty_ppm / MILLION;
        let carbon_due = div_up(carbon_ug - offset_ug, UG_PER_UFTNS);
        let carbon = carbon_due.min(reserve - premium - royalty);

        let unrecoverable = carbon + premium;
        let earned_ug = if is_own {
            0
        } else {
            saved_ug.min(unrecoverable * UG_PER_UFTNS / 2)
        };
        book.credits += earned_ug;

        self.treasury += premium;
        self.carbon_pool += carbon;
        self.credit(worker, base);
        if let Some(listing) = listing {
            self.ran(
                &listing,
                [opener, worker],
                [base, royalty, unrecoverable / 2],
                report.runs.into(),
            );
        }
        self.give_back(
            escrow,
            amount + reserve - (base + carbon + premium + royalty),
        );
        if let Some(task) = self.escrows[&escrow].mandate {
            *self.mandates.entry(task).or_default() += div_up(offset_ug, UG_PER_UFTNS);
        }
        if open_parts == 0 {
            self.refund(escrow);
        }
        let cases = [
            ("released by manager", sender != opener),
            ("royalty paid", royalty > 0),
            ("carbon charge capped", carbon < carbon_due),
            ("carbon offset", offset_ug > 0),
            (
                "credits for the whole saving",
                earned_ug > 0 && earned_ug == saved_ug,
            ),
            ("credits capped", earned_ug > 0 && earned_ug < saved_ug),
            ("saving on own node", is_own && saved_ug > 0),
        ];
        self.reached
            .extend(cases.iter().filter(|case| case.1).map(|case| case.0));
    }
}
