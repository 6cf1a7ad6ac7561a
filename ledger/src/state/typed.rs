//! Typed reads of records.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{StateError, StateRead};
use crate::codec::decode_trusted;

/// Maximum size of a record, in bytes. Far above what the operation limits allow.
const MAX_RECORD_BYTES: usize = 1 << 22;
/// Number of entries read per scan.
const SCAN_BATCH: usize = 1_024;

/// Reads and decodes a record.
pub(crate) fn read<T, S>(state: &S, key: &[u8]) -> Result<Option<T>, StateError>
where
    T: BorshDeserialize + BorshSerialize,
    S: StateRead + ?Sized,
{
    let mut record = None;
    state.view(key, &mut |bytes| record = Some(decode_record(key, bytes)))?;
    record.transpose()
}

/// Reads a record that must exist in every state.
pub(crate) fn read_or_corrupt<T, S>(state: &S, key: &[u8]) -> Result<T, StateError>
where
    T: BorshDeserialize + BorshSerialize,
    S: StateRead + ?Sized,
{
    read(state, key)?.ok_or_else(|| StateError::Corrupt {
        key: hex::encode(key),
        reason: "the record is missing".into(),
    })
}

/// Decodes a stored record. Skips the canonical-form check, because this node wrote the bytes and
/// the state tree commits to them.
pub(crate) fn decode_record<T>(key: &[u8], bytes: &[u8]) -> Result<T, StateError>
where
    T: BorshDeserialize,
{
    decode_trusted(bytes, MAX_RECORD_BYTES).map_err(|error| StateError::Corrupt {
        key: hex::encode(key),
        reason: error.to_string(),
    })
}

/// Calls `each` with the key and the value of every record under `prefix`, reading one page at a
/// time.
pub(crate) fn visit(
    state: &dyn StateRead,
    prefix: &[u8],
    mut each: impl FnMut(&[u8], &[u8]) -> Result<(), StateError>,
) -> Result<(), StateError> {
    let mut from = Vec::new();
    loop {
        let page = state.scan(prefix, &from, SCAN_BATCH)?;
        for (key, value) in &page {
            each(key, value)?;
        }
        match page.into_iter().next_back() {
            Some((last, _)) => {
                from = last;
                from.push(0);
            }
            None => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::MemoryState;

    #[test]
    fn records_are_visited_once_across_pages() {
        let mut state = MemoryState::new();
        state.apply(
            (0..70_000_u32)
                .step_by(10)
                .map(|n| (n.to_be_bytes().to_vec(), Some(vec![0])))
                .collect(),
        );
        let mut visited = 0;
        visit(&state, &[0, 0], |_, _| {
            visited += 1;
            Ok(())
        })
        .unwrap();
        assert_eq!(visited, 6_554, "the multiples of 10 below 65,536");
    }
}
