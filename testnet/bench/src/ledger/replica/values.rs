//! The key-value state machine behind the log.

use std::collections::BTreeMap;
use std::io;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_consensus::app::{AppSnapshot, Application, LogPosition, RestoreRefused};

/// A write of one value to one key.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Put {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
}

/// In-memory key-value store. After a restart it is rebuilt from the last snapshot and the log.
#[derive(Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct Values {
    held: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Total number of puts applied.
    revision: u64,
    /// Term and index of the last applied entry.
    applied: Option<(u64, u64)>,
}

impl Application for Values {
    /// Applies a list of [`Put`]s and returns the resulting revision.
    fn apply(&mut self, position: LogPosition, entry: &[u8]) -> Vec<u8> {
        self.skip(position);
        // Only benchmark members propose entries, and they always propose a list of puts.
        for Put { key, value } in Vec::<Put>::try_from_slice(entry).unwrap_or_default() {
            self.held.insert(key, value);
            self.revision += 1;
        }
        self.revision.to_be_bytes().to_vec()
    }

    fn skip(&mut self, position: LogPosition) {
        self.applied = Some((position.term, position.index));
    }

    fn durable_position(&self) -> Option<LogPosition> {
        None
    }

    fn snapshot(&mut self) -> io::Result<AppSnapshot> {
        let position = self
            .applied
            .map(|(term, index)| LogPosition { term, index });
        Ok(AppSnapshot {
            position,
            bytes: borsh::to_vec(self)?,
        })
    }

    fn restore(&mut self, position: LogPosition, bytes: &[u8]) -> Result<(), RestoreRefused> {
        let refused = |error: io::Error| RestoreRefused {
            position,
            reason: error.to_string(),
        };
        *self = Self::try_from_slice(bytes).map_err(refused)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_write_wins_and_snapshot_restores_state() {
        let put = |key: &str, value: &str| Put {
            key: key.into(),
            value: value.into(),
        };
        let entry = borsh::to_vec(&vec![put("a", "1"), put("b", "2"), put("a", "3")]).unwrap();
        let mut values = Values::default();
        let at = LogPosition { term: 2, index: 7 };
        assert_eq!(values.apply(at, &entry), 3_u64.to_be_bytes());
        assert_eq!(values.held.get(b"a".as_slice()), Some(&b"3".to_vec()));
        let snapshot = values.snapshot().unwrap();
        let mut other = Values::default();
        other.restore(at, &snapshot.bytes).unwrap();
        assert_eq!((snapshot.position, &other), (Some(at), &values));
        assert!(other.restore(at, b"none").is_err());
    }
}
