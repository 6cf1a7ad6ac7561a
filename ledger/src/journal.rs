//! Export of token movements as a double-entry hledger journal: an opening entry, then one entry
//! per block that moved tokens.

use std::fmt::Write as _;

use crate::query;
use crate::records::{Account, Globals, Tip, Totals};
use crate::state::{ChangeSet, StateError, StateRead, decode_record, keyspace};
use crate::types::{AccountId, Uftns};

/// Number of entries read per scan.
const PAGE: usize = 1_024;

/// A journal posting: the account name and the signed change in uFTNS.
type Posting = (String, i128);

/// Returns the opening entry of a journal: all holdings in a state, balanced against minted and
/// burned tokens.
pub fn opening(state: &dyn StateRead) -> Result<String, StateError> {
    let mut postings = Vec::new();
    let mut from = Vec::new();
    loop {
        let page = state.scan(&[keyspace::ACCOUNTS], &from, PAGE)?;
        for (key, value) in &page {
            let account: Account = decode_record(key, value)?;
            post_account(&mut postings, key, &Account::default(), &account)?;
        }
        match page.into_iter().next_back() {
            Some((last, _)) => {
                from = last;
                from.push(0);
            }
            None => break,
        }
    }
    post_totals(&mut postings, &Totals::default(), &query::totals(state)?);
    Ok(entry(&query::tip(state)?, "opening", postings))
}

/// Returns the journal entry of one block, or `None` if it moved no tokens. `before` is the state
/// before the block.
pub fn block(before: &dyn StateRead, changes: &ChangeSet) -> Result<Option<String>, StateError> {
    let mut postings = Vec::new();
    for (key, value) in changes
        .iter()
        .filter(|(key, _)| key.starts_with(&[keyspace::ACCOUNTS]))
    {
        let old: Account = match before.get(key)? {
            Some(bytes) => decode_record(key, &bytes)?,
            None => Account::default(),
        };
        let new: Account = match value.as_deref() {
            Some(bytes) => decode_record(key, bytes)?,
            None => Account::default(),
        };
        post_account(&mut postings, key, &old, &new)?;
    }

    if let Some(Some(bytes)) = changes.get(keyspace::GLOBALS) {
        let after: Globals = decode_record(keyspace::GLOBALS, bytes)?;
        post_totals(&mut postings, &query::totals(before)?, &after.totals);
    }

    let tip: Tip = match changes.get(keyspace::TIP) {
        Some(Some(bytes)) => decode_record(keyspace::TIP, bytes)?,
        _ => query::tip(before)?,
    };
    let what = format!("block {}", tip.height);
    Ok((!postings.is_empty()).then(|| entry(&tip, &what, postings)))
}

fn post_account(
    postings: &mut Vec<Posting>,
    key: &[u8],
    old: &Account,
    new: &Account,
) -> Result<(), StateError> {
    let corrupt = || StateError::Corrupt {
        key: hex::encode(key),
        reason: "the key contains no valid account".into(),
    };
    let (_, id) = key.split_first().ok_or_else(corrupt)?;
    let id = AccountId(id.try_into().map_err(|_| corrupt())?);
    post(
        postings,
        || format!("assets:free:{id}"),
        old.balance,
        new.balance,
    );
    post(
        postings,
        || format!("assets:staked:{id}"),
        old.stake,
        new.stake,
    );
    Ok(())
}

fn post_totals(postings: &mut Vec<Posting>, old: &Totals, new: &Totals) {
    for (name, old, new) in [
        ("assets:locked:escrows", old.escrows, new.escrows),
        ("assets:locked:deposits", old.deposits, new.deposits),
        ("assets:locked:dividends", old.dividends, new.dividends),
        ("assets:pools:carbon", old.carbon_pool, new.carbon_pool),
        ("assets:pools:treasury", old.treasury, new.treasury),
        ("expenses:burned", old.burned, new.burned),
        // Minted tokens are an equity account in double-entry bookkeeping, so the sign is reversed.
        ("equity:minted", new.minted, old.minted),
    ] {
        post(postings, || name.into(), old, new);
    }
}

fn post(postings: &mut Vec<Posting>, name: impl Fn() -> String, old: Uftns, new: Uftns) {
    if old != new {
        postings.push((name(), i128::from(new.0).saturating_sub(i128::from(old.0))));
    }
}

fn entry(tip: &Tip, what: &str, postings: Vec<Posting>) -> String {
    let mut text = format!("{} {what}  ; {} ms\n", tip.time.date(), tip.time.0);
    for (name, amount) in postings {
        let sign = if amount < 0 { "-" } else { "" };
        let amount = Uftns(u64::try_from(amount.unsigned_abs()).unwrap_or(u64::MAX));
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "    {name}  {sign}{amount}");
    }
    text.push('\n');
    text
}
