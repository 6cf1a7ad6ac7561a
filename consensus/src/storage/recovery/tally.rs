//! The tally of a database's batches, which shows whether one is lost.
//!
//! Each batch adds an operand to one key, and RocksDB merges them. An operand is in the same log
//! record as the rest of its batch. So if RocksDB skips a record or forgets a file, the count falls
//! behind the number of the last batch.

use rocksdb::{DB, MergeOperands, WriteBatch};

use super::error_from;
use crate::storage::StoreError;

const KEY: &[u8] = b"\0tally";

/// A count of a database's batches, for comparison with the sequence number of the last one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of batches that the database has.
    count: u64,
    /// The sequence number of the last batch, starting at 1.
    pub last: u64,
}

impl Tally {
    /// Counts `batch` as the database's batch with this number.
    pub fn count(batch: &mut WriteBatch, number: u64) {
        batch.merge(
            KEY,
            Self {
                count: 1,
                last: number,
            }
            .encode(),
        );
    }

    /// Like [`Self::count`], but also forgets that earlier batches are lost.
    pub fn reset(batch: &mut WriteBatch, number: u64) {
        batch.put(
            KEY,
            Self {
                count: number,
                last: number,
            }
            .encode(),
        );
    }

    /// Reads the tally from the default column family.
    pub fn read(db: &DB) -> Result<Self, StoreError> {
        let Some(bytes) = db.get(KEY).map_err(|e| error_from("read", &e))? else {
            return Ok(Self::default());
        };
        Self::decode(&bytes).ok_or_else(|| StoreError::Corrupt {
            reason: "the count of its writes is unreadable".to_owned(),
        })
    }

    /// Returns the number of batches, unless there is a gap or there are fewer than `synced`.
    pub fn check(self, synced: u64) -> Result<u64, StoreError> {
        let expected = self.last.max(synced);
        if self.count < expected {
            return Err(StoreError::Corrupt {
                reason: format!("it has {} of its {expected} writes", self.count),
            });
        }
        Ok(self.count)
    }

    fn encode(self) -> Vec<u8> {
        [self.count.to_le_bytes(), self.last.to_le_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (count, last) = bytes.split_first_chunk()?;
        Some(Self {
            count: u64::from_le_bytes(*count),
            last: u64::from_le_bytes(last.try_into().ok()?),
        })
    }
}

/// RocksDB's merge operator. It reports `None` as corruption.
pub(super) fn merge(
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
