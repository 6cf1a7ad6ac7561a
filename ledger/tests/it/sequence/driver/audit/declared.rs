//! Auditor model of declared regions and renewable shares.

use super::Auditor;
use mesh30k_ledger::features::accounts::Declaration;
use mesh30k_ledger::types::AccountId;

/// The maximum regional discount per account per day, in uFTNS.
pub const ALLOWANCE: u64 = 30_000;
const DAY_MS: u64 = 86_400_000;

impl Auditor {
    pub(super) fn on_declared(&mut self, account: AccountId, what: Declaration) {
        self.attested.insert((account, sort(&what)), 0);
        match what {
            Declaration::Region(region) => {
                let book = self.books.entry(account).or_default();
                // A new declaration invalidates the previously attested region.
                book.listed = false;
                book.region = Some(region);
            }
            Declaration::RenewablePpm(ppm) => {
                let share = &mut self.renewables[node(&account)];
                *share = (*share).min(i128::from(ppm));
            }
        }
    }

    pub(super) fn on_attested(&mut self, account: AccountId, what: Declaration) {
        let words = self.attested.get_mut(&(account, sort(&what))).expect("audit: an attestation has no declaration");
        *words += 1;
        assert!(*words <= 2, "audit: what was in force was attested again");
        if *words < 2 {
            return;
        }
        match what {
            Declaration::Region(region) => {
                let book = self.books.entry(account).or_default();
                assert_eq!(book.region, Some(region), "audit: another region was attested than was declared");
                book.listed = self.access_list.contains(&region);
            }
            Declaration::RenewablePpm(ppm) => self.renewables[node(&account)] = i128::from(ppm),
        }
    }

    /// Returns the regional discount that the account can still receive today.
    pub(super) fn allowance(&self, account: &AccountId) -> i128 {
        let today = self.now.0 / DAY_MS;
        let taken = self.discounted.get(account).filter(|(day, _)| *day == today).map_or(0, |(_, sum)| *sum);
        i128::from(ALLOWANCE) - taken
    }

    pub(super) fn discounted(&mut self, account: AccountId, discount: i128) {
        let today = self.now.0 / DAY_MS;
        let entry = self.discounted.entry(account).or_insert((today, 0));
        if entry.0 != today {
            *entry = (today, 0);
        }
        entry.1 += discount;
    }
}

fn sort(what: &Declaration) -> u8 {
    u8::from(matches!(what, Declaration::Region(_)))
}

/// Returns the index of the account's node. The genesis nodes have keys 1 to 4.
fn node(account: &AccountId) -> usize {
    (0..4_u8).position(|n| crate::common::id_of(&crate::common::key(n + 1)) == *account).expect("audit: it has no node")
}
