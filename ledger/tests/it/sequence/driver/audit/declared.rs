//! Auditor model of declarations and their attestation.

use super::{Auditor, Host};
use mesh30k_ledger::types::{AccountId, Declaration, Purpose};
use std::collections::BTreeSet;

impl Auditor {
    fn host(&mut self, account: &AccountId) -> &mut Host {
        self.hosts
            .get_mut(account)
            .expect("audit: the account has no node")
    }

    /// A declaration replaces the pending one of its kind. It applies at once only if it gives no
    /// advantage.
    pub(super) fn on_declared(&mut self, account: AccountId, what: Declaration) {
        self.pending
            .remove(&(account, borsh::to_vec(&what).unwrap()[0]));
        match what {
            Declaration::Region(_) => self.books.entry(account).or_default().region = None,
            Declaration::RenewablePpm(ppm) if ppm < self.host(&account).renewable_ppm => {
                return self.host(&account).renewable_ppm = ppm;
            }
            Declaration::Purpose(
                Purpose::GeneralResearch | Purpose::Luxury | Purpose::ProofOfWork,
            ) => return,
            Declaration::Hardware(_) => return,
            _ => {}
        }
        self.pending.insert(
            (account, borsh::to_vec(&what).unwrap()[0]),
            (what, BTreeSet::new()),
        );
    }

    pub(super) fn on_attested(&mut self, sender: AccountId, account: AccountId, what: Declaration) {
        let key = (account, borsh::to_vec(&what).unwrap()[0]);
        let (declared, mut endorsers) = self
            .pending
            .remove(&key)
            .expect("audit: an attestation has no declaration");
        assert_eq!(
            declared, what,
            "audit: another value was attested than was declared"
        );
        if !self.is_majority(&mut endorsers, sender, account) {
            self.pending.insert(key, (what, endorsers));
            return;
        }
        match what {
            Declaration::Region(region) => {
                self.books.entry(account).or_default().region = Some(region)
            }
            Declaration::RenewablePpm(ppm) => self.host(&account).renewable_ppm = ppm,
            Declaration::Zone(zone) => self.host(&account).zone = Some(zone),
            Declaration::Hardware(_) | Declaration::Purpose(_) => {}
        }
    }
}
