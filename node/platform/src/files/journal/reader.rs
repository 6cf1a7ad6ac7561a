//! Reads and verifies a journal's records, one at a time.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::marker::PhantomData;
use std::path::PathBuf;

use serde::de::DeserializeOwned;

use super::{Damage, Format, Journal, JournalError, Position, line};

/// A reader of a journal. Do not use it after an error.
#[derive(Debug)]
pub(super) struct Reader<T> {
    path: PathBuf,
    format: Format,
    file: BufReader<File>,
    /// The start of the record that was last asked for.
    current: Position,
    /// The end of the last complete record.
    end: Position,
    has_torn_tail: bool,
    records: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> Reader<T> {
    /// Opens a journal and checks its header.
    ///
    /// # Errors
    /// The file is missing, unreadable or in another format.
    pub(super) fn open(path: PathBuf, format: Format) -> Result<Self, JournalError> {
        let file = File::open(&path).map_err(|error| JournalError::io("read", &path, error))?;
        let file = BufReader::new(file);
        let start = Position::default();
        let mut reader = Self {
            path,
            format,
            file,
            current: start,
            end: start,
            has_torn_tail: false,
            records: PhantomData,
        };
        reader.read_header()?;
        Ok(reader)
    }

    /// Returns the next record, or `None` at the end of the file or at a torn tail.
    ///
    /// # Errors
    /// The file is unreadable, or the record is damaged.
    pub(super) fn next_record(&mut self) -> Result<Option<T>, JournalError> {
        self.current = self.end;
        if self.has_torn_tail {
            return Ok(None);
        }

        let bytes = self.read_line(line::BYTES_MAX)?;
        let Some(complete) = bytes.strip_suffix(b"\n") else {
            if bytes.len() == line::BYTES_MAX || !line::is_torn(&bytes, self.end.offset) {
                return Err(self.damaged(Damage::Malformed));
            }
            self.has_torn_tail = !bytes.is_empty();
            return Ok(None);
        };

        let (json, checksum) =
            line::verify(complete, self.end.checksum).map_err(|damage| self.damaged(damage))?;
        let record = serde_json::from_slice(json)
            .map_err(|error| self.damaged(Damage::Undecodable(error)))?;
        self.end = Position {
            offset: self.end.offset + bytes.len() as u64,
            records: self.end.records + 1,
            checksum,
        };
        Ok(Some(record))
    }

    /// Returns the error for damage in the record that was last asked for.
    fn damaged(&self, damage: Damage) -> JournalError {
        let Position {
            offset, records, ..
        } = self.current;
        JournalError::Damaged {
            path: self.path.clone(),
            record: records + 1,
            offset,
            damage,
        }
    }

    /// Verifies any remaining records, and returns the writer that appends after them.
    ///
    /// # Errors
    /// As for [`Self::next_record`].
    pub(super) fn into_journal(mut self) -> Result<Journal<T>, JournalError> {
        while self.next_record()?.is_some() {}
        let Self {
            path,
            format,
            end,
            has_torn_tail,
            ..
        } = self;
        Ok(Journal {
            path,
            format,
            end,
            has_torn_tail,
            records: PhantomData,
        })
    }

    fn read_header(&mut self) -> Result<(), JournalError> {
        let expected = self.format.header();
        let found = self.read_line(expected.len())?;
        if !expected.as_bytes().starts_with(&found) {
            let found = String::from_utf8_lossy(&found).into_owned();
            return Err(JournalError::OtherFormat {
                path: self.path.clone(),
                found,
                expected,
            });
        }
        if found.len() == expected.len() {
            self.end.offset = found.len() as u64;
        } else {
            self.has_torn_tail = true;
        }
        Ok(())
    }

    fn read_line(&mut self, bytes_max: usize) -> Result<Vec<u8>, JournalError> {
        let mut bytes = Vec::new();
        let read = self
            .file
            .by_ref()
            .take(bytes_max as u64)
            .read_until(b'\n', &mut bytes);
        read.map_err(|error| JournalError::io("read", &self.path, error))?;
        Ok(bytes)
    }
}
