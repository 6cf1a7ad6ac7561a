//! A cache of host bonds, so that computing the host weights does not read every bond from the
//! ledger.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{AccountId, Uftns};

/// Number of known bonds that one refresh reads again.
const REREAD_MAX: usize = 1_000;
/// Number of bonds per ledger read. A commit waits for at most one read.
const READ_MAX: usize = 100;

/// The host bond of each account.
#[derive(Default)]
pub(super) struct BondCache {
    bonds: BTreeMap<AccountId, Uftns>,
    /// The index of the next known bond to read again.
    next: usize,
}

impl BondCache {
    pub(super) fn get(&self, account: &AccountId) -> Uftns {
        self.bonds.get(account).copied().unwrap_or_default()
    }

    /// Reads the bonds of new accounts and the next share of the known ones. `read` returns one
    /// bond per account.
    pub(super) fn refresh(
        &mut self,
        accounts: &BTreeSet<AccountId>,
        mut read: impl FnMut(&[AccountId]) -> Result<Vec<Uftns>, StateError>,
    ) -> Result<(), StateError> {
        self.bonds.retain(|account, _| accounts.contains(account));
        let first = if self.next < self.bonds.len() {
            self.next
        } else {
            0
        };
        let new = accounts
            .iter()
            .filter(|account| !self.bonds.contains_key(*account));
        let due: Vec<AccountId> = new
            .chain(self.bonds.keys().skip(first).take(REREAD_MAX))
            .copied()
            .collect();
        for chunk in due.chunks(READ_MAX) {
            self.bonds.extend(chunk.iter().copied().zip(read(chunk)?));
        }
        self.next = first.saturating_add(REREAD_MAX);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::key_policy::KeyPolicy;
    use mesh30k_ledger::keys::PublicKey;
    use mesh30k_ledger::types::Hash;

    use super::*;

    #[test]
    fn changed_bonds_are_learned_at_a_bounded_rate() {
        let account =
            |seed: u32| KeyPolicy::single(PublicKey(Hash::of(&seed.to_le_bytes()).0)).account();
        let accounts = (0..2_500).map(account).collect::<BTreeSet<_>>();
        let mut cache = BondCache::default();
        let mut reads = Vec::new();
        for bond in [1, 2, 2, 2] {
            let mut count = 0;
            let read = |some: &[AccountId]| {
                assert!(some.len() <= READ_MAX);
                count += some.len();
                Ok(vec![Uftns(bond); some.len()])
            };
            cache.refresh(&accounts, read).unwrap();
            reads.push(count);
        }
        assert_eq!(reads, [2_500, 1_000, 500, 1_000]);
        assert!(
            accounts
                .iter()
                .all(|account| cache.get(account) == Uftns(2))
        );
    }
}
