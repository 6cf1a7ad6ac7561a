//! Read-only access to the rows of an old ledger.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind};
use std::path::{Path, PathBuf};

use mesh30k_consensus::storage::{KeyValue, StoreError, Table, recovery};
use mesh30k_home::config::datadir::LEDGER_COPY_FILE;
use mesh30k_home::keys::keystore::{SealedError, SealedReader};
use mesh30k_ledger::records::Tip;
use rocksdb::DB;

use super::keys;

pub(super) const DATABASE_DIR: &str = "db";

/// Receives the key and the value of a row.
type Visitor<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>;

/// The place where a ledger is stored.
pub(in super::super) enum Source {
    Database(DB),
    /// The spare copy of the state, or the ledger of a backup.
    Copy(PathBuf),
}

/// The files of a [`Source`] are damaged, as opposed to a row that cannot be converted.
#[derive(Debug, thiserror::Error)]
#[error("{path} is damaged: {reason}")]
struct Damage {
    path: PathBuf,
    reason: String,
}

pub(in super::super) fn is_damage(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Damage>())
}

impl Source {
    /// Opens the database of the data directory `dir`, if it has one.
    pub(in super::super) fn database(dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(DATABASE_DIR);
        let options = recovery::options();
        match recovery::verify(&path, &options, &[], 0) {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(None),
            Err(StoreError::Corrupt { reason }) => return Err(damage(&path, reason)),
            Err(error) => return Err(io::Error::other(error)),
        }

        let tables = Table::ALL.map(Table::name);
        let opened =
            DB::open_cf_for_read_only(&recovery::read_only(&options), &path, tables, false);
        let db = opened.map_err(|error| database_failure(&path, error))?;
        Ok(Some(Self::Database(db)))
    }

    /// Finds the copy of the ledger in `dir`, if it has one.
    pub(in super::super) fn copy(dir: &Path) -> io::Result<Option<Self>> {
        let path = dir.join(LEDGER_COPY_FILE);
        Ok(path.try_exists()?.then_some(Self::Copy(path)))
    }

    /// Calls `each` with the rows whose keys start with `prefix`, in key order. The exception is a
    /// copy's last block, which comes first, and once more if the copy has the history.
    pub(super) fn visit(&self, table: Table, prefix: &[u8], each: Visitor<'_>) -> io::Result<()> {
        match self {
            Self::Database(db) => visit_database(db, table, prefix, each),
            Self::Copy(path) => visit_copy(path, table, prefix, each),
        }
    }

    pub(in super::super) fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mut found = None;
        self.visit(table, key, &mut |row_key, value| {
            if row_key == key {
                found = Some(value.to_vec());
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Returns the last block of the ledger, or `None` if there is no ledger yet.
    pub(in super::super) fn tip(&self) -> io::Result<Option<Tip>> {
        let row = self.get(Table::State, keys::TIP)?;
        row.map(|bytes| borsh::from_slice(&bytes)).transpose()
    }
}

fn visit_database(db: &DB, table: Table, prefix: &[u8], each: Visitor<'_>) -> io::Result<()> {
    let family = db
        .cf_handle(table.name())
        .ok_or_else(|| damage(db.path(), "a table is missing"))?;
    let mut rows = db.raw_iterator_cf(&family);
    rows.seek(prefix);
    while let Some((key, value)) = rows.item().filter(|(key, _)| key.starts_with(prefix)) {
        each(key, value)?;
        rows.next();
    }
    rows.status()
        .map_err(|error| database_failure(db.path(), error))
}

fn visit_copy(path: &Path, table: Table, prefix: &[u8], each: Visitor<'_>) -> io::Result<()> {
    let file = BufReader::new(File::open(path)?);
    let mut reader = SealedReader::open(file, || Err(SealedError::Damaged))
        .map_err(|error| damage(path, error))?;
    // The first record is the height, and the others are pages of rows.
    reader.next_record().map_err(|error| damage(path, error))?;
    while let Some(page) = reader.next_record().map_err(|error| damage(path, error))? {
        let (name, rows): (String, Vec<KeyValue>) = borsh::from_slice(&page)?;
        if name != table.name() {
            continue;
        }
        for (key, value) in rows.iter().filter(|(key, _)| key.starts_with(prefix)) {
            each(key, value)?;
        }
    }
    Ok(())
}

fn database_failure(path: &Path, error: rocksdb::Error) -> io::Error {
    match error.kind() {
        // An invalid argument is a table that the manifest has lost.
        rocksdb::ErrorKind::Corruption | rocksdb::ErrorKind::InvalidArgument => damage(path, error),
        _ => io::Error::other(error),
    }
}

fn damage(path: &Path, reason: impl ToString) -> io::Error {
    let damage = Damage {
        path: path.to_owned(),
        reason: reason.to_string(),
    };
    io::Error::new(ErrorKind::InvalidData, damage)
}
