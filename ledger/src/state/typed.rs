//! Typed reads of records.

use borsh::{BorshDeserialize, BorshSerialize};

use super::{StateError, StateRead};
use crate::codec::decode_trusted;

/// Maximum size of a record, in bytes. Far above what the operation limits allow.
const MAX_RECORD_BYTES: usize = 1 << 22;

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
    read(state, key)?
        .ok_or_else(|| StateError::Corrupt { key: hex::encode(key), reason: "the record is missing".into() })
}

/// Decodes a stored record. Skips the canonical-form check, because this node wrote the bytes and the state tree
/// commits to them.
pub(crate) fn decode_record<T>(key: &[u8], bytes: &[u8]) -> Result<T, StateError>
where
    T: BorshDeserialize,
{
    decode_trusted(bytes, MAX_RECORD_BYTES)
        .map_err(|error| StateError::Corrupt { key: hex::encode(key), reason: error.to_string() })
}
