//! The index entries of a final block.

use mesh30k_ledger::codec::encode;
use mesh30k_ledger::movement::{Movement, Step};
use mesh30k_ledger::state::Entry;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, Height, TxId};

use super::{TRANSACTION_PREFIX, prefixed};

/// The index of each account's transactions.
pub(super) const ACCOUNT_PREFIX: u8 = b'a';
/// The index of each account's movements outside transactions. It is separate, because a proposer
/// has one in almost every block, which would crowd out its transactions.
pub(super) const AUTOMATIC_PREFIX: u8 = b'm';

/// Returns the entries by which a step of a block is found: in the history of accounts, and by the
/// id of its transaction.
pub(super) fn index_entries(
    height: Height,
    step: Step,
    transaction: Option<(&SignedTransaction, TxId)>,
    movements: &[Movement],
) -> impl Iterator<Item = Entry> {
    let (signed, id) = transaction.unzip();
    index_entries_of(height, step, id, touched(signed, movements))
}

/// Like [`index_entries`], for a step with the transaction `id` that concerns these distinct
/// `accounts`.
pub(super) fn index_entries_of(
    height: Height,
    step: Step,
    id: Option<TxId>,
    accounts: Vec<AccountId>,
) -> impl Iterator<Item = Entry> {
    let prefix = match id {
        Some(_) => ACCOUNT_PREFIX,
        None => AUTOMATIC_PREFIX,
    };
    let by_id = id.zip(step.transaction()).map(|(id, index)| {
        (
            prefixed(TRANSACTION_PREFIX, id.as_bytes()),
            encode(&(height.0, index as u32)),
        )
    });
    accounts
        .into_iter()
        .map(move |account| (history_key(prefix, &account, height, step), Vec::new()))
        .chain(by_id)
}

/// Returns the accounts whose history includes a step with this transaction and these movements.
pub(super) fn touched(
    signed: Option<&SignedTransaction>,
    movements: &[Movement],
) -> Vec<AccountId> {
    let mut accounts: Vec<AccountId> = movements.iter().map(|movement| movement.account).collect();
    if let Some(signed) = signed {
        accounts.push(signed.tx.account);
        accounts.extend(signed.tx.op.receivers());
    }
    accounts.sort_unstable();
    accounts.dedup();
    accounts
}

/// Returns the key of an entry in an account's history. The bits of the height and step are
/// inverted, so that a forward scan returns the newest entry first.
pub(super) fn history_key(prefix: u8, account: &AccountId, height: Height, step: Step) -> Vec<u8> {
    let mut key = prefixed(prefix, &account.0);
    key.extend_from_slice(&(!height.0).to_be_bytes());
    key.extend_from_slice(&(!step.0).to_be_bytes());
    key
}

pub(super) fn history_place(key: &[u8]) -> Option<(Height, Step)> {
    let place = key.get(key.len().checked_sub(12)?..)?;
    let height = u64::from_be_bytes(place.get(..8)?.try_into().ok()?);
    let step = u32::from_be_bytes(place.get(8..)?.try_into().ok()?);
    Some((Height(!height), Step(!step)))
}
