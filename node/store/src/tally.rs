//! The tally of a store's batches, which shows whether one in the middle is lost.
//!
//! Each batch adds an operand to one key, and RocksDB merges them. An operand is stored in the same
//! files as the rest of its batch. So if RocksDB forgets a file, the count falls behind the number
//! of the last batch.

use rocksdb::MergeOperands;

pub(crate) const KEY: &[u8] = b"\0tally";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    /// The number of batches that the database has.
    pub(crate) count: u64,
    /// The number of the last one. They count from 1.
    pub(crate) last: u64,
}

impl Tally {
    pub(crate) fn encode(self) -> Vec<u8> {
        [self.count.to_le_bytes(), self.last.to_le_bytes()].concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (count, last) = bytes.split_first_chunk()?;
        Some(Self {
            count: u64::from_le_bytes(*count),
            last: u64::from_le_bytes(last.try_into().ok()?),
        })
    }
}

/// RocksDB's merge operator. It reports `None` as corruption.
pub(crate) fn merge(
    _key: &[u8],
    stored: Option<&[u8]>,
    operands: &MergeOperands,
) -> Option<Vec<u8>> {
    let mut sum = Tally::default();
    for bytes in stored.into_iter().chain(operands) {
        let tally = Tally::decode(bytes)?;
        sum.count = sum.count.saturating_add(tally.count);
        sum.last = sum.last.max(tally.last);
    }
    Some(sum.encode())
}
