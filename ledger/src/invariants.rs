//! Ledger invariants, checked after every block. A violation is a bug, so the node halts and
//! reports it.

use crate::features::awards::Award;
use crate::features::carbon::{CreditRecord, CreditTotals};
use crate::features::dividends::DividendRecord;
use crate::features::escrow::{Escrow, EscrowStatus};
use crate::features::governance::streams::StreamRecord;
use crate::features::governance::{Proposal, ProposalStatus};
use crate::features::grants::GrantRecord;
use crate::features::staking::BondRecord;
use crate::query;
use crate::records::{Account, Totals};
use crate::state::{ChangeSet, StateError, StateRead, decode_record, keyspace, visit};

/// A violated ledger invariant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(
    missing_docs,
    reason = "each variant's error message describes its fields"
)]
pub enum InvariantViolation {
    #[error("token supply is not conserved: {0:?}")]
    Conservation(Box<Totals>),
    #[error("{what} sum to {found}, but the running total is {expected}")]
    Sum {
        what: &'static str,
        found: u128,
        expected: u128,
    },
    #[error("{what} changed by {found}, but their running total changed by {expected}")]
    Step {
        what: &'static str,
        found: i128,
        expected: i128,
    },
    #[error("carbon credits are not conserved: {0:?}")]
    Credits(CreditTotals),
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
}

/// Names of the fund categories, in the order of [`Amounts`].
const PLACES: [&str; 5] = ["balances", "stakes", "escrows", "deposits", "dividends"];

/// The funds in a record, per category.
type Amounts = [u128; 5];

/// Checks supply conservation using only the running totals.
pub fn check_totals(state: &dyn StateRead) -> Result<(), InvariantViolation> {
    check_conserved(&query::totals(state)?)
}

/// Checks the running totals against a full scan of the records. Intended for tests, simulation,
/// snapshots and exports.
pub fn check(state: &dyn StateRead) -> Result<(), InvariantViolation> {
    check_totals(state)?;
    let mut sums = Amounts::default();
    for prefix in HOLDERS {
        visit(state, prefix, |key, value| {
            for (sum, amount) in sums.iter_mut().zip(held(key, value)?) {
                *sum = sum.saturating_add(amount);
            }
            Ok(())
        })?;
    }
    for ((what, found), expected) in PLACES
        .into_iter()
        .zip(sums)
        .zip(category_totals(&query::totals(state)?))
    {
        if found != expected {
            return Err(InvariantViolation::Sum {
                what,
                found,
                expected,
            });
        }
    }
    check_bonds(state)?;
    check_credits(state)
}

/// Checks that bonded plus unbonding amounts equal the total stake.
fn check_bonds(state: &dyn StateRead) -> Result<(), InvariantViolation> {
    let mut sum = 0_u128;
    visit(state, BondRecord::PREFIX, |key, value| {
        let record: BondRecord = decode_record(key, value)?;
        let parts = record
            .bonded
            .values()
            .chain(record.unbonding.iter().map(|part| &part.amount));
        sum = parts.fold(sum, |sum, part| sum.saturating_add(u128::from(part.0)));
        Ok(())
    })?;
    let expected = u128::from(query::totals(state)?.stakes.0);
    if sum == expected {
        Ok(())
    } else {
        Err(InvariantViolation::Sum {
            what: "bonds",
            found: sum,
            expected,
        })
    }
}

/// Checks that every issued credit is held or retired.
fn check_credits(state: &dyn StateRead) -> Result<(), InvariantViolation> {
    let totals = query::credit_totals(state)?;
    let mut held = 0_u128;
    let mut retired = 0_u128;
    visit(state, CreditRecord::PREFIX, |key, value| {
        let record: CreditRecord = decode_record(key, value)?;
        held = held.saturating_add(u128::from(record.held_ug));
        retired = retired.saturating_add(u128::from(record.retired_ug));
        Ok(())
    })?;

    for (what, found, expected) in [
        ("held credits", held, totals.held_ug),
        ("retired credits", retired, totals.retired_ug),
    ] {
        if found != u128::from(expected) {
            return Err(InvariantViolation::Sum {
                what,
                found,
                expected: u128::from(expected),
            });
        }
    }

    if totals.is_conserved() {
        Ok(())
    } else {
        Err(InvariantViolation::Credits(totals))
    }
}

/// Checks the invariants incrementally for one block. The records must change by the same amounts
/// as the running totals, and the supply must be conserved.
///
/// If [`check`] passed on `before` and this check passes, the new state is valid too. The cost is
/// proportional to the number of changes. This function rereads the old records. [`crate::execute`]
/// runs the same check on every block during execution.
pub fn check_step(before: &dyn StateRead, changes: &ChangeSet) -> Result<(), InvariantViolation> {
    let old = query::totals(before)?;
    let new = match changes.get(keyspace::GLOBALS) {
        Some(Some(bytes)) => {
            decode_record::<crate::records::Globals>(keyspace::GLOBALS, bytes)?.totals
        }
        _ => old,
    };
    check_conserved(&new)?;
    compare([&old, &new], moved(before, changes)?)
}

/// Like [`check_step`], for use during execution. `[free, bonded]` is the net change of all
/// balances and stakes, which the caller has already summed to avoid decoding the accounts again.
/// `others` holds the changes to all other records.
pub(crate) fn check_block(
    before: &dyn StateRead,
    [opening, closing]: [&Totals; 2],
    [free, bonded]: [i128; 2],
    others: &ChangeSet,
) -> Result<(), InvariantViolation> {
    check_conserved(closing)?;
    let [records_free, records_bonded, locked, deposits, dividends] = moved(before, others)?;
    let free = free.saturating_add(records_free);
    let bonded = bonded.saturating_add(records_bonded);
    compare(
        [opening, closing],
        [free, bonded, locked, deposits, dividends],
    )
}

/// Returns the net change of funds in the changed records, per category.
fn moved(before: &dyn StateRead, changes: &ChangeSet) -> Result<[i128; 5], StateError> {
    let mut moved = [0_i128; 5];
    for (key, value) in changes {
        if !HOLDERS.iter().any(|prefix| key.starts_with(prefix)) {
            continue;
        }
        let was = match before.get(key)? {
            Some(bytes) => held(key, &bytes)?,
            None => Amounts::default(),
        };
        let is = match value.as_deref() {
            Some(bytes) => held(key, bytes)?,
            None => Amounts::default(),
        };
        for (sum, (was, is)) in moved.iter_mut().zip(was.into_iter().zip(is)) {
            *sum = sum.saturating_add(difference(was, is));
        }
    }
    Ok(moved)
}

/// Compares the records' net change with that of the running totals.
fn compare([old, new]: [&Totals; 2], moved: [i128; 5]) -> Result<(), InvariantViolation> {
    for (((what, found), was), is) in PLACES
        .into_iter()
        .zip(moved)
        .zip(category_totals(old))
        .zip(category_totals(new))
    {
        let expected = difference(was, is);
        if found != expected {
            return Err(InvariantViolation::Step {
                what,
                found,
                expected,
            });
        }
    }
    Ok(())
}

fn check_conserved(totals: &Totals) -> Result<(), InvariantViolation> {
    if totals.is_conserved() {
        Ok(())
    } else {
        Err(InvariantViolation::Conservation(Box::new(*totals)))
    }
}

/// Returns the running total of each category.
fn category_totals(totals: &Totals) -> Amounts {
    [
        totals.balances,
        totals.stakes,
        totals.escrows,
        totals.deposits,
        totals.dividends,
    ]
    .map(|total| u128::from(total.0))
}

fn difference(was: u128, is: u128) -> i128 {
    let signed = |value: u128| i128::try_from(value).unwrap_or(i128::MAX);
    signed(is).saturating_sub(signed(was))
}

/// Key prefixes of the records that hold funds.
const HOLDERS: &[&[u8]] = &[
    &[keyspace::ACCOUNTS],
    &[keyspace::ESCROWS],
    Proposal::PREFIX,
    StreamRecord::PREFIX,
    Award::PREFIX,
    DividendRecord::PREFIX,
    GrantRecord::PREFIX,
];

/// Returns the funds in a record whose key starts with one of the `HOLDERS` prefixes.
fn held(key: &[u8], value: &[u8]) -> Result<Amounts, StateError> {
    let locked = |amount: u64| [0, 0, u128::from(amount), 0, 0];
    if key.starts_with(&[keyspace::ACCOUNTS]) {
        let account: Account = decode_record(key, value)?;
        return Ok([
            u128::from(account.balance.0),
            u128::from(account.stake.0),
            0,
            0,
            0,
        ]);
    }

    if key.starts_with(Proposal::PREFIX) {
        let proposal: Proposal = decode_record(key, value)?;
        let open = proposal.status == ProposalStatus::Active;
        return Ok([
            0,
            0,
            0,
            if open {
                u128::from(proposal.deposit.0)
            } else {
                0
            },
            0,
        ]);
    }

    if key.starts_with(StreamRecord::PREFIX) {
        let stream: StreamRecord = decode_record(key, value)?;
        return Ok(locked(stream.locked().0));
    }
    if key.starts_with(DividendRecord::PREFIX) {
        return Ok([
            0,
            0,
            0,
            0,
            u128::from(decode_record::<DividendRecord>(key, value)?.left.0),
        ]);
    }
    if key.starts_with(Award::PREFIX) {
        return Ok(locked(decode_record::<Award>(key, value)?.locked().0));
    }
    if key.starts_with(GrantRecord::PREFIX) {
        return Ok(locked(decode_record::<GrantRecord>(key, value)?.left.0));
    }

    let escrow: Escrow = decode_record(key, value)?;
    // A closed escrow must be empty. Count any remainder twice, so that the sum check fails.
    let times = if escrow.status == EscrowStatus::Open {
        1
    } else {
        2
    };
    Ok(locked(escrow.locked.0.saturating_mul(times)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::encode;
    use crate::state::MemoryState;
    use crate::types::{AccountId, ProposalId, TimeMs, Uftns};

    fn totals(balances: u64, escrows: u64) -> Totals {
        let balances = Uftns(balances);
        let escrows = Uftns(escrows);
        let minted = Uftns(balances.0.saturating_add(escrows.0));
        Totals {
            minted,
            balances,
            escrows,
            ..Totals::default()
        }
    }

    /// Returns a stream record that locks `amount`.
    fn set_aside(amount: u64) -> (Vec<u8>, Option<Vec<u8>>) {
        let record = StreamRecord {
            to: AccountId([2; 20]),
            amount: Uftns(amount),
            left: 1,
            next_at: TimeMs(0),
            every_ms: 1,
        };
        (StreamRecord::key(ProposalId(1)), Some(encode(&record)))
    }

    #[test]
    fn block_totals_are_checked_per_category() {
        let mut before = MemoryState::new();
        before.apply(ChangeSet::from([set_aside(30)]));
        let opening = totals(100, 30);
        let closing = totals(80, 50);
        let check = |closing: &Totals, free, changes: [(Vec<u8>, Option<Vec<u8>>); 1]| {
            check_block(
                &before,
                [&opening, closing],
                [free, 0],
                &ChangeSet::from(changes),
            )
        };
        assert_eq!(check(&closing, -20, [set_aside(50)]), Ok(()));
        let lost = check(&closing, -20, [set_aside(49)]);
        assert_eq!(
            lost,
            Err(InvariantViolation::Step {
                what: "escrows",
                found: 19,
                expected: 20
            })
        );
        let found = check(&closing, -19, [set_aside(50)]);
        assert_eq!(
            found,
            Err(InvariantViolation::Step {
                what: "balances",
                found: -19,
                expected: -20
            })
        );
        // Unauthorised minting is detected even if records and totals agree.
        let made = Totals {
            balances: Uftns(81),
            ..closing
        };
        assert_eq!(
            check(&made, -19, [set_aside(50)]),
            Err(InvariantViolation::Conservation(Box::new(made)))
        );
    }
}
