//! The account cache of an executing block. Each account is decoded once and modified in place. An
//! undo log rolls back rejected transactions.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use crate::codec::encode_into;
use crate::records::Account;
use crate::state::{ChangeSet, StateError, StateRead, decode_record, keyspace, read};
use crate::state_fee::Growth;
use crate::types::{AccountId, Uftns};

/// An account read or created by the current block.
#[derive(Debug, Clone)]
struct CachedAccount {
    id: AccountId,
    /// `None` if the account does not exist.
    account: Option<Account>,
    /// Balance and stake before the block.
    before: [Uftns; 2],
    /// Serial number of the transaction that last modified it, or `None` if it is unmodified.
    changed_by: Option<u64>,
}

impl CachedAccount {
    fn new(id: AccountId, account: Option<Account>) -> Self {
        let before = account.as_ref().map_or([Uftns::ZERO; 2], amounts);
        Self {
            id,
            account,
            before,
            changed_by: None,
        }
    }
}

/// Returns the balance and the stake.
const fn amounts(account: &Account) -> [Uftns; 2] {
    [account.balance, account.stake]
}

/// The account cache. Most accesses in a block are to accounts, usually to the most recently used
/// one.
#[derive(Debug, Default)]
pub(crate) struct Accounts {
    places: BTreeMap<AccountId, usize>,
    held: Vec<CachedAccount>,
    /// The current sender and its cache index, as a fast path for repeated lookups.
    own: Option<(AccountId, usize)>,
    /// Undo log of the current transaction. `None` marks an account that was unmodified before the
    /// transaction. A rollback evicts such an account from the cache, and it is reloaded when
    /// needed.
    undo: Vec<(usize, Option<CachedAccount>)>,
    /// The size of each account in the undo log before the current transaction.
    sizes_before: Vec<(usize, Growth)>,
    /// The growth of the committed changes that had an undo entry.
    kept_growth: Growth,
    /// Serial number of the uncommitted changes. It increases with each commit or rollback.
    serial: u64,
}

impl Accounts {
    /// Loads the uncached accounts among `ids` in one batch.
    pub(crate) fn fetch(
        &mut self,
        base: &dyn StateRead,
        mut ids: Vec<AccountId>,
    ) -> Result<(), StateError> {
        ids.sort_unstable();
        ids.dedup();
        ids.retain(|id| !self.places.contains_key(id));
        let keys: Vec<[u8; 21]> = ids.iter().map(keyspace::account).collect();
        let views: Vec<&[u8]> = keys.iter().map(<[u8; 21]>::as_slice).collect();

        // Cache every account as absent, then fill in those that exist.
        let first = self.held.len();
        self.held
            .extend(ids.iter().map(|id| CachedAccount::new(*id, None)));
        let mut damaged = Ok(());
        base.view_many(&views, &mut |at, bytes| {
            let (Some(key), Some(held)) =
                (keys.get(at), self.held.get_mut(first.saturating_add(at)))
            else {
                return;
            };
            match decode_record(key, bytes) {
                Ok(account) => *held = CachedAccount::new(held.id, Some(account)),
                Err(error) => damaged = Err(error),
            }
        })?;

        self.places.extend(ids.into_iter().zip(first..));
        damaged
    }

    fn find(&self, id: &AccountId) -> Option<usize> {
        match self.own {
            Some((own, place)) if own == *id => Some(place),
            _ => self.places.get(id).copied(),
        }
    }

    fn place(&mut self, base: &dyn StateRead, id: &AccountId) -> Result<usize, StateError> {
        if let Some((own, place)) = self.own
            && own == *id
        {
            return Ok(place);
        }
        match self.places.entry(*id) {
            Entry::Occupied(place) => Ok(*place.get()),
            Entry::Vacant(place) => {
                let account = read(base, &keyspace::account(id))?;
                let at = *place.insert(self.held.len());
                self.held.push(CachedAccount::new(*id, account));
                Ok(at)
            }
        }
    }

    /// Caches the sender of the next transaction.
    pub(crate) fn begin(
        &mut self,
        base: &dyn StateRead,
        own: &AccountId,
    ) -> Result<(), StateError> {
        self.own = Some((*own, self.place(base, own)?));
        Ok(())
    }

    /// Returns an account's current state, without copying it if it is cached.
    pub(crate) fn peek_account<'a>(
        &'a self,
        base: &dyn StateRead,
        id: &AccountId,
    ) -> Result<Option<Cow<'a, Account>>, StateError> {
        match self.find(id).and_then(|place| self.held.get(place)) {
            Some(held) => Ok(held.account.as_ref().map(Cow::Borrowed)),
            None => Ok(read(base, &keyspace::account(id))?.map(Cow::Owned)),
        }
    }

    /// Returns an account for modification, creating it if it is missing.
    pub(crate) fn change(
        &mut self,
        base: &dyn StateRead,
        id: &AccountId,
    ) -> Result<&mut Account, StateError> {
        self.change_at(base, id, true)
    }

    /// Like [`Accounts::change`], but without an undo entry, for changes that survive a rejection.
    /// Do not roll back before the next [`Accounts::commit`].
    pub(crate) fn change_no_undo(
        &mut self,
        base: &dyn StateRead,
        id: &AccountId,
    ) -> Result<&mut Account, StateError> {
        self.change_at(base, id, false)
    }

    fn change_at(
        &mut self,
        base: &dyn StateRead,
        id: &AccountId,
        undo: bool,
    ) -> Result<&mut Account, StateError> {
        let place = self.place(base, id)?;
        let lost = || StateError::Corrupt {
            key: hex::encode(keyspace::account(id)),
            reason: "the account is missing from the cache".into(),
        };
        let held = self.held.get_mut(place).ok_or_else(lost)?;

        // Only a transaction's first change to an account is recorded for undoing.
        if held.changed_by != Some(self.serial) {
            if undo {
                self.undo
                    .push((place, held.changed_by.is_some().then(|| held.clone())));
                self.sizes_before
                    .push((place, Growth::of_account(held.account.as_ref())));
            }
            held.changed_by = Some(self.serial);
        }
        Ok(held.account.get_or_insert_default())
    }

    /// Returns the growth of the changes in the undo log.
    pub(crate) fn uncommitted_growth(&self) -> Growth {
        self.sizes_before
            .iter()
            .fold(Growth::default(), |sum, (place, before)| {
                let account = self.held.get(*place).and_then(|held| held.account.as_ref());
                sum.plus(Growth::of_account(account)).minus(*before)
            })
    }

    pub(crate) const fn kept_growth(&self) -> Growth {
        self.kept_growth
    }

    /// Commits the changes since the last commit or rollback.
    pub(crate) fn commit(&mut self) {
        self.kept_growth = self.kept_growth.plus(self.uncommitted_growth());
        self.sizes_before.clear();
        self.undo.clear();
        self.serial = self.serial.saturating_add(1);
    }

    /// Rolls back the changes since the last commit or rollback.
    pub(crate) fn abort(&mut self) {
        self.own = None;
        self.sizes_before.clear();
        while let Some((place, before)) = self.undo.pop() {
            let Some(held) = self.held.get_mut(place) else {
                continue;
            };
            if let Some(before) = before {
                *held = before;
            } else {
                held.changed_by = None;
                self.places.remove(&held.id);
            }
        }
        self.serial = self.serial.saturating_add(1);
    }

    /// Iterates over the modified accounts, in the order they were cached.
    pub(crate) fn changed(&mut self) -> impl Iterator<Item = (&AccountId, &mut Account)> {
        let changed = self
            .held
            .iter_mut()
            .filter(|held| held.changed_by.is_some());
        changed.filter_map(|held| Some((&held.id, held.account.as_mut()?)))
    }

    /// Returns the net change in balances and stakes since the start of the block.
    pub(crate) fn moved(&self) -> [i128; 2] {
        let changed = self.held.iter().filter(|held| held.changed_by.is_some());
        changed.fold([0; 2], |moved, held| {
            let after = held.account.as_ref().map_or([Uftns::ZERO; 2], amounts);
            let mut sums = moved.into_iter().zip(held.before).zip(after);
            let mut next = || {
                let ((sum, before), after) = sums.next().unwrap_or_default();
                sum.saturating_add(i128::from(after.0))
                    .saturating_sub(i128::from(before.0))
            };
            [next(), next()]
        })
    }

    /// Encodes the modified accounts as a change set.
    pub(crate) fn records(&self) -> ChangeSet {
        let in_order = self
            .places
            .values()
            .filter_map(|place| self.held.get(*place));
        let changed = in_order.filter(|held| held.changed_by.is_some());
        let mut bytes = Vec::new();
        let record = |held: &CachedAccount| {
            bytes.clear();
            encode_into(held.account.as_ref()?, &mut bytes);
            // Clone to get an allocation of the exact size, because the bytes stay in memory until
            // the block is final.
            Some((keyspace::account(&held.id).to_vec(), Some(bytes.clone())))
        };
        changed.filter_map(record).collect()
    }
}
