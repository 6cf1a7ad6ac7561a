//! Canonical binary encoding (borsh). Each value has exactly one encoding. Decoding rejects
//! trailing bytes and oversized input.

use borsh::{BorshDeserialize, BorshSerialize};

/// Error decoding a value from its canonical encoding.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input exceeds the size limit for this type and was not parsed.
    #[error("input is {bytes} bytes, the limit is {max}")]
    TooLong {
        /// Input size in bytes.
        bytes: usize,
        /// Size limit in bytes.
        max: usize,
    },
    /// The input is truncated or has an invalid field.
    #[error("malformed or truncated at byte {at} of {bytes}: {reason}")]
    Malformed {
        /// Offset at which decoding stopped.
        at: usize,
        /// Input size in bytes.
        bytes: usize,
        /// The decoder's error message.
        reason: String,
    },
    /// The input continues after the end of the value.
    #[error("{extra} trailing bytes after the value")]
    Trailing { extra: usize },
    /// The input decodes, but is not the canonical encoding of the value.
    #[error("non-canonical encoding")]
    NonCanonical,
}

impl CodecError {
    /// Returns whether decoding stopped at an enum variant that this build does not have. A later
    /// version may have appended it, so the sender may be honest.
    pub fn is_unknown_variant(&self) -> bool {
        // Borsh has no error kind for this. A test pins its text.
        matches!(self, Self::Malformed { reason: text, .. } if text.starts_with("Unexpected variant tag"))
    }
}

/// Returns the canonical encoding of a value.
pub fn encode<T: BorshSerialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    encode_into(value, &mut bytes);
    bytes
}

/// Like [`encode`], but appends to `bytes`.
pub(crate) fn encode_into<T: BorshSerialize + ?Sized>(value: &T, bytes: &mut Vec<u8>) {
    // Writing to memory fails only for a collection of 2^32 or more items, which the size limits
    // rule out.
    let written = value.serialize(bytes);
    debug_assert!(written.is_ok(), "encoding in memory cannot fail");
}

/// Decodes exactly one value from at most `max` bytes.
///
/// # Errors
/// Fails if the input is too long, truncated, has trailing bytes or is not canonical.
pub fn decode<T: BorshDeserialize + BorshSerialize>(
    bytes: &[u8],
    max: usize,
) -> Result<T, CodecError> {
    let value = decode_trusted(bytes, max)?;
    if encode(&value) != bytes {
        return Err(CodecError::NonCanonical);
    }
    Ok(value)
}

/// Like [`decode`], but skips the canonical-form check. Use it only for bytes that this node wrote.
pub(crate) fn decode_trusted<T: BorshDeserialize>(
    bytes: &[u8],
    max: usize,
) -> Result<T, CodecError> {
    if bytes.len() > max {
        return Err(CodecError::TooLong {
            bytes: bytes.len(),
            max,
        });
    }
    let mut rest = bytes;
    let value = T::deserialize(&mut rest).map_err(|error| CodecError::Malformed {
        at: bytes.len().saturating_sub(rest.len()),
        bytes: bytes.len(),
        reason: error.to_string(),
    })?;
    if !rest.is_empty() {
        return Err(CodecError::Trailing { extra: rest.len() });
    }
    Ok(value)
}
