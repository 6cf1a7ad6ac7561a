//! The index entries of a final transaction.

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::state::Entry;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, Height, TxId};

use super::{ACCOUNT_PREFIX, TRANSACTION_PREFIX, prefixed};

/// Returns the entries by which a transaction is found: by its id, and in the history of accounts.
pub(super) fn index_entries(
    signed: &SignedTransaction,
    id: &TxId,
    height: Height,
    index: u32,
) -> impl Iterator<Item = Entry> {
    let by_id = (
        prefixed(TRANSACTION_PREFIX, id.as_bytes()),
        encode(&(height.0, index)),
    );
    let accounts = touched(signed).into_iter();
    accounts
        .map(move |account| (history_key(&account, height, index), Vec::new()))
        .chain([by_id])
}

/// Returns the accounts whose history includes this transaction.
pub(super) fn touched(signed: &SignedTransaction) -> Vec<AccountId> {
    let mut accounts = vec![signed.tx.account];
    accounts.extend(signed.tx.op.receivers());
    accounts.sort_unstable();
    accounts.dedup();
    accounts
}

/// Returns the key of an entry in an account's history. The bits of the height and index are
/// inverted, so that a forward scan returns the newest entry first.
fn history_key(account: &AccountId, height: Height, index: u32) -> Vec<u8> {
    let mut key = prefixed(ACCOUNT_PREFIX, &account.0);
    key.extend_from_slice(&(!height.0).to_be_bytes());
    key.extend_from_slice(&(!index).to_be_bytes());
    key
}

pub(super) fn history_place(key: &[u8]) -> Option<(Height, usize)> {
    let place = key.get(key.len().checked_sub(12)?..)?;
    let height = u64::from_be_bytes(place.get(..8)?.try_into().ok()?);
    let index = u32::from_be_bytes(place.get(8..)?.try_into().ok()?);
    Some((Height(!height), (!index) as usize))
}
