//! Batched reads of ledger tables whose keys are hashes.

use mesh30k_chain::LedgerReader;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::Hash;

use crate::http::problem::ApiError;

/// Minimum length of an abbreviated id, in hexadecimal digits.
const PREFIX_DIGITS_MIN: usize = 4;
/// Number of records per read. Blocks are not committed during a read, so it must be short.
const BATCH: usize = 250;

/// A query that returns up to a number of records, ordered by id and starting at an id.
type Table<T> = fn(&dyn StateRead, &Hash, usize) -> Result<Vec<(Hash, T)>, StateError>;

pub(super) fn read<T>(
    ledger: &LedgerReader,
    query: impl FnOnce(&dyn StateRead) -> Result<T, StateError>,
) -> Result<T, ApiError> {
    ledger
        .read(query)
        .map_err(|error| ApiError::internal(&error))
}

/// Calls `each` for every record. This function blocks.
///
/// It never stops early. Sellers can choose their listings' ids, so they could otherwise hide all
/// other listings. The price of a listing limits the number of records.
pub(super) fn visit<T>(
    ledger: &LedgerReader,
    table: Table<T>,
    mut each: impl FnMut(&dyn StateRead, Hash, T) -> Result<(), StateError>,
) -> Result<(), ApiError> {
    visit_batches(|from| read(ledger, |state| visit_batch(state, table, &from, &mut each)))
}

/// Calls `visit_from` with the lowest id, and then with each id that it returns.
fn visit_batches(
    mut visit_from: impl FnMut(Hash) -> Result<Option<Hash>, ApiError>,
) -> Result<(), ApiError> {
    let mut from = Hash::ZERO;
    while let Some(next) = visit_from(from)? {
        from = next;
    }
    Ok(())
}

/// Calls `each` for one batch of records. Returns the id at which the next batch starts, if there
/// is one.
fn visit_batch<T>(
    state: &dyn StateRead,
    table: Table<T>,
    from: &Hash,
    each: &mut impl FnMut(&dyn StateRead, Hash, T) -> Result<(), StateError>,
) -> Result<Option<Hash>, StateError> {
    let mut records = table(state, from, BATCH + 1)?.into_iter();
    for (id, record) in records.by_ref().take(BATCH) {
        each(state, id, record)?;
    }
    Ok(records.next().map(|(id, _)| id))
}

/// Returns the only record whose id starts with `prefix`. Error messages call the record `what`,
/// and suggest `command` to list such records.
pub(super) fn by_prefix<T>(
    ledger: &LedgerReader,
    table: Table<T>,
    prefix: &str,
    (what, command): (&str, &str),
) -> Result<(Hash, T), ApiError> {
    let prefix = prefix
        .chars()
        .take(80)
        .collect::<String>()
        .to_ascii_lowercase();
    let first = match format!("{prefix:0<64}").parse::<Hash>() {
        Ok(first) if prefix.len() >= PREFIX_DIGITS_MIN => first,
        _ => {
            let detail = format!(
                "`{prefix}` is not an id: give {PREFIX_DIGITS_MIN} to 64 hexadecimal digits"
            );
            return Err(ApiError::bad_request(detail));
        }
    };

    let records = read(ledger, |state| table(state, &first, 2))?;
    let mut found = records
        .into_iter()
        .filter(|(id, _)| id.to_string().starts_with(&prefix));
    match (found.next(), found.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => Err(ApiError::bad_request(format!(
            "several ids start with {prefix}; give more digits"
        ))),
        (None, _) => Err(ApiError::not_found(format!(
            "there is no {what} {prefix}; see `mesh30k {command}`"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::state::MemoryState;

    use super::*;

    const RECORDS: u32 = 150_001;

    /// A table of numbers. Each id starts with its number.
    fn numbers(
        _: &dyn StateRead,
        from: &Hash,
        limit: usize,
    ) -> Result<Vec<(Hash, u32)>, StateError> {
        let first = u32::from_be_bytes(from.0[..4].try_into().unwrap());
        let record = |number: u32| {
            let mut id = Hash::ZERO;
            id.0[..4].copy_from_slice(&number.to_be_bytes());
            (id, number)
        };
        Ok((first..RECORDS).take(limit).map(record).collect())
    }

    #[test]
    fn flood_of_low_ids_hides_no_record() {
        let state = MemoryState::new();
        let mut seen: Vec<u32> = Vec::new();
        let mut each = |_: &dyn StateRead, _: Hash, number: u32| -> Result<(), StateError> {
            seen.push(number);
            Ok(())
        };
        visit_batches(|from| Ok(visit_batch::<u32>(&state, numbers, &from, &mut each).unwrap()))
            .unwrap();
        assert!(
            seen.iter().copied().eq(0..RECORDS),
            "{} of {RECORDS} records were visited",
            seen.len()
        );
    }
}
