//! Properties shared by all strict decoders.

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{decode, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// Decodes a `T` and checks that it re-encodes to the same bytes. Decoding must fail if the input
/// is truncated, has a trailing byte or exceeds the size limit.
pub fn strict<T: BorshSerialize + BorshDeserialize + PartialEq + Debug>(
    bytes: &[u8],
    max: usize,
) -> Option<T> {
    let value: T = decode(bytes, max).ok()?;
    assert_eq!(encode(&value), bytes, "read and written again: {value:?}");
    if let Some((_, shorter)) = bytes.split_last() {
        assert!(
            decode::<T>(shorter, max).is_err(),
            "one byte less was taken too: {value:?}"
        );
        assert!(
            decode::<T>(bytes, shorter.len()).is_err(),
            "more than the limit was taken: {value:?}"
        );
    }
    let longer = [bytes, &[0]].concat();
    assert!(
        decode::<T>(&longer, longer.len()).is_err(),
        "a trailing byte was taken: {value:?}"
    );
    Some(value)
}

/// Asserts that a value survives a JSON round trip.
pub fn through_json<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: &T) {
    let text = serde_json::to_string(value).expect("it can be written");
    assert_eq!(
        &serde_json::from_str::<T>(&text).expect("what was written can be read"),
        value
    );
}

/// Parses JSON and asserts that the value is stable under another round trip.
pub fn stable_json<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let value: T = serde_json::from_slice(bytes).ok()?;
    let text = serde_json::to_vec(&value).expect("it can be written");
    let again: T = serde_json::from_slice(&text).expect("what was written can be read");
    assert_eq!(serde_json::to_vec(&again).expect("it can be written"), text);
    Some(value)
}

/// Splits the input into a selector and the remaining bytes. The selector is the first byte modulo
/// `kinds`.
pub fn choose(bytes: &[u8], kinds: u8) -> Option<(u8, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    Some((first % kinds, rest))
}
