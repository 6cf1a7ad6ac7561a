//! A marker file that identifies the newest write-ahead log (WAL). RocksDB's manifest tracks only
//! closed WALs.
//!
//! The marker is written on a WAL's first durable write, before that write is acknowledged. It is
//! not rewritten until the WAL rolls over.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec;
use mesh30k_ledger::types::Hash;

use crate::storage::StoreError;

/// Name of the marker file. RocksDB ignores files that it does not recognise.
const FILE: &str = "NEWEST-LOG";
/// Temporary name of the marker while it is being written.
const DRAFT: &str = "NEWEST-LOG.new";
const NOTE_BYTES: usize = 44;
/// Maximum length of the WAL prefix that is hashed, in bytes.
const BEGINNING_BYTES: u32 = 4_096;

/// Identifies a WAL by its number and a hash of its first bytes, so that an emptied or replaced
/// file is detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct LogMark {
    number: u64,
    bytes: u32,
    beginning: Hash,
}

impl LogMark {
    /// Returns the marker for the given WAL file number, or `None` if that WAL is empty.
    fn of(folder: &Path, number: u64) -> io::Result<Option<Self>> {
        let beginning = beginning(folder, number, BEGINNING_BYTES)?;
        let bytes = u32::try_from(beginning.len()).unwrap_or(BEGINNING_BYTES);
        Ok((bytes > 0).then(|| Self {
            number,
            bytes,
            beginning: Hash::of(&beginning),
        }))
    }
}

/// Tracks the newest WAL. It lists the directory only when the WAL may have rolled over.
pub(super) struct LogWatch {
    folder: PathBuf,
    /// The memtable version at the time of the last check. While the version is unchanged, `marked`
    /// is still the newest WAL.
    version: Option<u64>,
    marked: Option<u64>,
}

impl LogWatch {
    pub(super) fn new(folder: &Path) -> Self {
        Self {
            folder: folder.to_owned(),
            version: None,
            marked: None,
        }
    }

    /// Returns a new marker if the newest WAL has changed. Call this before syncing the WAL, and
    /// persist the marker after the sync. `version` must change whenever the WAL rolls over.
    pub(super) fn look(&mut self, version: u64) -> io::Result<Option<LogMark>> {
        if self.version == Some(version) {
            return Ok(None);
        }
        // Listing a directory is not atomic, so the listing may contain no WAL during a rollover.
        // The next sync checks again.
        let Some(newest) = numbers(&self.folder)?.into_iter().max() else {
            return Ok(None);
        };
        // An empty WAL needs no marker: it holds no data, and RocksDB's manifest tracks the
        // previous WAL. If the WAL has disappeared, RocksDB has just rolled it over and flushed it,
        // and the next sync checks again.
        let mark = match LogMark::of(&self.folder, newest) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            mark => mark?,
        };
        if mark.is_some() {
            self.version = Some(version);
        }
        Ok(mark.filter(|mark| self.marked != Some(mark.number)))
    }

    /// Durably writes the marker file.
    pub(super) fn keep(&mut self, mark: LogMark) -> io::Result<()> {
        let draft = self.folder.join(DRAFT);
        let mut file = File::create(&draft)?;
        file.write_all(&codec::encode(&mark))?;
        file.sync_all()?;
        fs::rename(&draft, self.folder.join(FILE))?;
        File::open(&self.folder)?.sync_all()?;
        self.marked = Some(mark.number);
        Ok(())
    }
}

/// Checks the WAL named in the marker file, and returns a description if it is missing or modified.
/// A missing WAL is not reported if a later one exists. In that case either the missing WAL was
/// obsolete, or RocksDB detects the loss through its manifest.
pub(super) fn missing(folder: &Path) -> Result<Option<String>, StoreError> {
    let io = |error: io::Error| StoreError::Io {
        action: "check its newest write-ahead log",
        reason: error.to_string(),
    };
    let bytes = match fs::read(folder.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.map_err(io)?,
    };
    let Ok(mark) = codec::decode::<LogMark>(&bytes, NOTE_BYTES) else {
        return Ok(Some(format!("a readable {FILE} file")));
    };
    let name = name(mark.number);
    let logs = numbers(folder).map_err(io)?;
    if logs.contains(&mark.number) {
        let found = beginning(folder, mark.number, mark.bytes).map_err(io)?;
        let is_it = Hash::of(&found) == mark.beginning;
        return Ok((!is_it).then(|| format!("the content of the write-ahead log {name}")));
    }
    let is_newest = logs.iter().all(|log| *log < mark.number);
    Ok(is_newest.then(|| format!("the write-ahead log {name}")))
}

fn name(number: u64) -> String {
    format!("{number:06}.log")
}

/// Returns the numbers of the WAL files in a directory.
fn numbers(folder: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in fs::read_dir(folder)? {
        let name = entry?.file_name();
        numbers.extend(
            name.to_str()
                .and_then(|name| name.strip_suffix(".log")?.parse::<u64>().ok()),
        );
    }
    Ok(numbers)
}

fn beginning(folder: &Path, number: u64, bytes: u32) -> io::Result<Vec<u8>> {
    let mut beginning = Vec::new();
    File::open(folder.join(name(number)))?
        .take(bytes.into())
        .read_to_end(&mut beginning)?;
    Ok(beginning)
}
