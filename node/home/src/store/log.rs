//! Append-only sequences of JSON records.
//!
//! The key of a record is the length of its log's id, that id, and its number. A repair can leave a
//! gap in the numbers, and a reader reports it.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::batch::{Batch, Table};
use super::error::StoreError;
use super::handle::{Scan, Store, successor};

const NUMBER_BYTES: usize = size_of::<u64>();

/// A position at the end of a log. The log's only writer appends there.
#[derive(Clone, Debug)]
pub struct Log {
    store: Store,
    table: Table,
    prefix: Vec<u8>,
    records: u64,
    bytes: u64,
}

/// Reads the records of a log in their order.
pub struct LogReader {
    /// The end of the records that have been read.
    log: Log,
    entries: Scan,
}

impl Log {
    /// Returns the start of the log `id`, which has at most 255 bytes. Nothing is read or written
    /// yet.
    pub fn new(store: &Store, table: Table, id: &[u8]) -> Self {
        let prefix = [&[u8::try_from(id.len()).unwrap_or(u8::MAX)], id].concat();
        Self {
            store: store.clone(),
            table,
            prefix,
            records: 0,
            bytes: 0,
        }
    }

    /// Like [`Self::new`], for a log that must not have any records yet.
    ///
    /// # Errors
    /// [`StoreError::Exists`], or the store cannot be read.
    pub fn unused(store: &Store, table: Table, id: &[u8]) -> Result<Self, StoreError> {
        let log = Self::new(store, table, id);
        match store.scan(table, &log.prefix).next().transpose()? {
            Some(_) => Err(StoreError::Exists),
            None => Ok(log),
        }
    }

    /// Returns the ids of all logs of a table.
    pub fn ids(store: &Store, table: Table) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut ids = Vec::new();
        let mut from = Vec::new();
        while let Some(key) = store.first_key(table, &from)? {
            let id = key
                .get(1..key.len().saturating_sub(NUMBER_BYTES))
                .unwrap_or_default();
            from = successor(&Self::new(store, table, id).key(u64::MAX).max(key.clone()));
            ids.push(id.to_vec());
        }
        Ok(ids)
    }

    /// Returns the number of records before this position.
    pub const fn records(&self) -> u64 {
        self.records
    }

    /// Returns the size of the JSON of those records.
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the store that has this log.
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Returns a reader of the records after this position.
    pub fn read(&self) -> LogReader {
        LogReader {
            log: self.clone(),
            entries: self
                .store
                .scan_from(self.table, &self.prefix, &self.key(self.records)),
        }
    }

    /// Appends all of the records or none, as [`Store::write`] does.
    pub fn append<T: Serialize>(&mut self, records: &[T]) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        let end = self.stage(&mut batch, records)?;
        self.store.write(batch)?;
        *self = end;
        Ok(())
    }

    /// Adds records to a batch, and returns the log's new end. Use that end only after the batch
    /// has been written.
    pub fn stage<T: Serialize>(
        &self,
        batch: &mut Batch,
        records: &[T],
    ) -> Result<Self, StoreError> {
        let mut end = self.clone();
        for record in records {
            let json = serde_json::to_vec(record).map_err(StoreError::Unencodable)?;
            batch.put(self.table, &end.key(end.records), &json);
            end.records += 1;
            end.bytes += json.len() as u64;
        }
        Ok(end)
    }

    /// Adds the deletion of all stored records to a batch, and returns the start of the log.
    pub fn stage_deletion(&self, batch: &mut Batch) -> Result<Self, StoreError> {
        for entry in self.store.scan(self.table, &self.prefix) {
            batch.delete(self.table, &entry?.0);
        }
        Ok(Self {
            records: 0,
            bytes: 0,
            ..self.clone()
        })
    }

    /// Atomically replaces all stored records.
    ///
    /// # Errors
    /// As for [`Self::append`].
    pub fn replace<T: Serialize>(&mut self, records: &[T]) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        let end = self
            .stage_deletion(&mut batch)?
            .stage(&mut batch, records)?;
        self.store.write(batch)?;
        *self = end;
        Ok(())
    }

    /// Atomically deletes all stored records. Their bytes stay in the files until a compaction.
    pub fn delete(&mut self) -> Result<(), StoreError> {
        self.replace::<()>(&[])
    }

    /// Removes the bytes of deleted records from the store's files, and makes the deletion durable.
    /// This is slow.
    pub fn purge(&self) -> Result<(), StoreError> {
        self.store.sync()?;
        self.store
            .compact(self.table, &self.key(0), &self.key(u64::MAX))
    }

    fn key(&self, number: u64) -> Vec<u8> {
        [self.prefix.as_slice(), &number.to_be_bytes()].concat()
    }
}

impl LogReader {
    /// Returns the next record, or `None` after the last one.
    ///
    /// # Errors
    /// The record is missing or has another type, or the store cannot be read.
    pub fn next_record<T: DeserializeOwned>(&mut self) -> Result<Option<T>, StoreError> {
        let Some((key, json)) = self.entries.next().transpose()? else {
            return Ok(None);
        };
        let number = self.log.records;
        if key != self.log.key(number) {
            return Err(StoreError::MissingRecord { number });
        }
        let record = serde_json::from_slice(&json)
            .map_err(|error| StoreError::UndecodableRecord { number, error })?;
        self.log.records += 1;
        self.log.bytes += json.len() as u64;
        Ok(Some(record))
    }

    /// Like [`Self::next_record`], for a record that must exist.
    ///
    /// # Errors
    /// As for [`Self::next_record`].
    pub fn required_record<T: DeserializeOwned>(&mut self) -> Result<T, StoreError> {
        self.next_record()?.ok_or(StoreError::MissingRecord {
            number: self.log.records,
        })
    }

    /// Returns all remaining records.
    ///
    /// # Errors
    /// As for [`Self::next_record`].
    pub fn remaining_records<T: DeserializeOwned>(&mut self) -> Result<Vec<T>, StoreError> {
        std::iter::from_fn(|| self.next_record().transpose()).collect()
    }

    /// Returns the error for the case that the last record read is not valid at its position.
    pub const fn misplaced(&self) -> StoreError {
        StoreError::MisplacedRecord {
            number: self.log.records.saturating_sub(1),
        }
    }

    /// Returns the end of the records that have been read. Append there only after reading all of
    /// them.
    pub const fn end(&self) -> &Log {
        &self.log
    }
}
