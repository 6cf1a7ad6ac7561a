//! An append-only log of JSON records, with a version and checksums.
//!
//! A journal is a text file. The first line names its [`Format`]. Each further line has the length
//! of a record in bytes, a checksum, and the record. `tail -n +2 FILE | cut -d ' ' -f 3- | jq`
//! prints the records.
//!
//! ```text
//! mesh30k-journal/1 fees/1
//! 00000011 5f0c8a21d47be903 {"fee":200}
//! ```
//!
//! Each checksum also covers the previous one, so a missing, repeated or moved line is detected
//! too.
//!
//! # Torn tails and damage
//!
//! A crash or a full disk can leave a *torn tail*: the start of a line without its end. After a
//! power loss, zeros may follow it, from the start of the line or of a disk sector. Readers ignore
//! a torn tail, and the next append removes it.
//!
//! Anything else is [`JournalError::Damaged`], and the file is left as it is. A changed byte never
//! looks like a torn tail: either its line still ends in a newline and fails its checks, or the
//! line is too long to be incomplete.
//!
//! A journal cannot tell whether a tail was lost in a crash or was cut off later.

mod error;
mod line;
mod reader;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io;
use std::marker::PhantomData;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::error::{Damage, JournalError};
use self::line::Checksum;
use self::reader::Reader;
use super::{Access, directory_of};

/// Maximum size of one record's JSON, in bytes.
pub const RECORD_BYTES_MAX: usize = 64 << 20;

/// What a journal's records are. A journal in any other format is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    /// One word, such as `task`.
    pub name: &'static str,
    /// Increase this when old records can no longer be read correctly.
    pub version: u32,
}

impl Format {
    fn header(self) -> String {
        format!("mesh30k-journal/1 {}/{}\n", self.name, self.version)
    }
}

/// A place between two lines of a journal. The default is the start of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    offset: u64,
    /// The number of records before this place.
    records: u64,
    checksum: Checksum,
}

/// The only writer of a journal. It holds no open file, because a node has many more journals than
/// it uses at once. All methods block.
#[derive(Debug)]
pub struct Journal<T> {
    path: PathBuf,
    format: Format,
    /// The end of the last complete record.
    end: Position,
    /// Whether the file may have bytes after `end`.
    has_torn_tail: bool,
    records: PhantomData<fn(T) -> T>,
}

impl<T: Serialize + DeserializeOwned> Journal<T> {
    /// Creates a journal with its first records, atomically and durably. Only its owner can read
    /// it.
    ///
    /// # Errors
    /// The file exists or cannot be written, or a record cannot be encoded.
    pub fn create(path: PathBuf, format: Format, records: &[T]) -> Result<Self, JournalError> {
        let mut journal = Self {
            path,
            format,
            end: Position::default(),
            has_torn_tail: false,
            records: PhantomData,
        };
        let (bytes, end) = journal.encode(records)?;
        super::create(&journal.path, &bytes, Access::Owner)
            .map_err(|error| JournalError::io("create", &journal.path, error))?;
        journal.end = end;
        Ok(journal)
    }

    /// Opens a journal and returns all its records. This does not change the file.
    ///
    /// # Errors
    /// The file is missing, unreadable, damaged or in another format.
    pub fn open(path: PathBuf, format: Format) -> Result<(Self, Vec<T>), JournalError> {
        let mut reader = Reader::open(path, format)?;
        let mut records = Vec::new();
        while let Some(record) = reader.next_record()? {
            records.push(record);
        }
        Ok((reader.into_journal()?, records))
    }

    /// Appends records without waiting for the disk. A crash during the call may keep only the
    /// first ones.
    ///
    /// # Errors
    /// The file cannot be written, or a record cannot be encoded. No record is then added, and a
    /// later append can succeed.
    pub fn append(&mut self, records: &[T]) -> Result<(), JournalError> {
        self.append_with(records, |file, bytes, offset| {
            file.write_all_at(bytes, offset)
        })
    }

    /// Appends records, and returns when they and all earlier records are on disk.
    ///
    /// # Errors
    /// As for [`Self::append`].
    pub fn append_durably(&mut self, records: &[T]) -> Result<(), JournalError> {
        self.append_with(records, |file, bytes, offset| {
            file.write_all_at(bytes, offset)?;
            file.sync_data()
        })
    }

    /// Returns the size of the header and all complete records, in bytes.
    pub const fn bytes(&self) -> u64 {
        self.end.offset
    }

    /// Deletes the file durably. Later appends fail.
    pub fn delete(&self) -> Result<(), JournalError> {
        fs::remove_file(&self.path)
            .and_then(|()| File::open(directory_of(&self.path))?.sync_all())
            .map_err(|error| JournalError::io("delete", &self.path, error))
    }

    fn append_with(
        &mut self,
        records: &[T],
        write: impl FnOnce(&File, &[u8], u64) -> io::Result<()>,
    ) -> Result<(), JournalError> {
        let (bytes, end) = self.encode(records)?;
        let failed = |error| JournalError::io("write", &self.path, error);
        let file = File::options()
            .write(true)
            .open(&self.path)
            .map_err(failed)?;

        // The sync keeps a power loss from mixing the old tail with the new records.
        let remove_tail = || {
            file.set_len(self.end.offset)
                .and_then(|()| file.sync_data())
        };
        if self.has_torn_tail {
            remove_tail().map_err(failed)?;
            self.has_torn_tail = false;
        }

        if let Err(error) = write(&file, &bytes, self.end.offset) {
            // Otherwise a restart could find records that the caller believes were not written.
            self.has_torn_tail = remove_tail().is_err();
            return Err(failed(error));
        }
        self.end = end;
        Ok(())
    }

    /// Returns the bytes that append `records`, and the position after them.
    fn encode(&self, records: &[T]) -> Result<(Vec<u8>, Position), JournalError> {
        let mut bytes = if self.end.offset == 0 {
            self.format.header().into_bytes()
        } else {
            Vec::new()
        };

        let mut end = self.end;
        for record in records {
            let mut json =
                serde_json::to_vec(record).map_err(|error| JournalError::Unencodable {
                    path: self.path.clone(),
                    error,
                })?;
            if json.len() > RECORD_BYTES_MAX {
                return Err(JournalError::TooLarge {
                    path: self.path.clone(),
                    bytes: json.len(),
                });
            }

            // Raw JSON values can contain newlines, but only as white space.
            json.retain(|byte| *byte != b'\n');
            end.checksum = line::write(&mut bytes, end.checksum, &json);
            end.records += 1;
        }

        end.offset += bytes.len() as u64;
        Ok((bytes, end))
    }
}
