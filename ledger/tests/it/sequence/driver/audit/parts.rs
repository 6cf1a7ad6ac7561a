//! Auditor model of payments for task parts.

use super::{Auditor, orders, standing};
use mesh30k_ledger::features::escrow::TaskReport;
use mesh30k_ledger::types::{AccountId, TxId};

impl Auditor {
    /// Pays for a part: the signed price, 100,000 uFTNS per gram of carbon, a 20 % premium, a 30
    /// % access discount and a green discount of up to 15 %.
    pub(super) fn settle(&mut self, sender: AccountId, escrow: TxId, report: &TaskReport) {
        let locked = self.escrows.get_mut(&escrow).expect("audit: an unknown escrow was released");
        assert!(locked.released.insert(report.part), "audit: a part was paid twice");
        let (opener, limit, most) = (locked.opener, locked.amount + locked.reserve, locked.amount);
        let (reserve, was_listed) = (locked.reserve, locked.listed);
        locked.open_parts -= 1;
        locked.must_obey(sender);
        let asked = i128::from(report.price.0);
        assert!(asked <= most, "audit: a price above the limit was paid");
        if sender != opener {
            self.reach("released by manager");
        }
        let host = usize::try_from(report.host.0 - 1).unwrap();
        assert!(i128::from(report.renewable_ppm) <= self.renewables[host], "audit: more renewable than attested");
        let up = |of: i128, by: i128| (of + by - 1) / by;
        let units = up(i128::from(report.fuel), 1_000_000).max(1);
        let worker = crate::common::id_of(&crate::common::key(report.host.0 as u8));
        // A market order costs the listed price regardless of fuel, and uses no quota.
        let ordered = self.order(&escrow).map(|order| {
            assert_eq!(order.seller, worker, "audit: an order paid an account other than its seller");
            order.paid += 1;
        });
        let covered = if ordered.is_some() || report.fuel == 0 { 0 } else { self.quota_covers(opener, escrow, units) };
        // The reference price of 10 applies to the covered units and to 100 units of overhead.
        let wage = asked.min(asked * (units - covered) / units + (covered + 100) * 10);
        if wage < asked {
            self.reach("price capped by quota");
        }
        let base = if ordered.is_some() { most } else { wage };
        let fee = if ordered.is_some() { orders::commission(base) } else { 0 };
        self.treasury += fee;
        let rest = 1_000_000 - i128::from(report.renewable_ppm);
        let grid = i128::from(report.energy_mj) * i128::from(report.intensity_mg_per_kwh);
        let footprint_ug = up(grid * rest, 3_600_000 * 1_000_000);
        let carbon_due = up(footprint_ug * 100_000, 1_000_000);
        let listed = self.books[&opener].listed;
        let fund = self.access_fund.min(self.allowance(&opener));
        let discount = if listed { (base * 300_000 / 1_000_000).min(fund) } else { 0 };
        self.discounted(opener, discount);
        let green_ppm = 150_000 * i128::from(report.renewable_ppm) / 1_000_000;
        let green = (base * green_ppm / 1_000_000).min(self.carbon_pool).min(base - discount);
        let premium_of = |sum: i128| if was_listed { 0 } else { up(sum * 200_000, 1_000_000) };
        let premium = if listed { 0 } else { premium_of(base) };
        let royalty = self.royalty_due(report.module, base).min(reserve - premium);
        let carbon = carbon_due.min(reserve - premium - royalty);
        if carbon < carbon_due {
            self.reach("carbon charge capped");
        }
        self.worked(report.module, opener, royalty);
        self.access_fund += premium - discount;
        self.carbon_pool += carbon - green;
        let kept = self.kept_back(worker, footprint_ug, report.renewable_ppm, base - fee);
        self.credit(worker, base - fee - kept);
        self.hosted(worker, base, premium, discount);
        self.give_back(escrow, limit - (base + carbon + premium + royalty - discount - green));
        self.judged(worker, standing::PAID);
        if self.escrows[&escrow].open_parts == 0 {
            self.quota_freed(opener, escrow);
            self.served(&escrow, footprint_ug);
        }
    }
}
