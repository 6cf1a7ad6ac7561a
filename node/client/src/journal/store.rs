//! The files of a journal.
//!
//! | File | Content |
//! |---|---|
//! | `INTENT-OWNER.json` | The last transaction of a command whose outcome is not reported yet |
//! | `locks/OWNER` | Empty. Locked while that command runs |
//! | `done/OWNER.json` | The result for an idempotency key |
//!
//! `INTENT` is the hash of the operation. `OWNER` is the hash of the idempotency key, or random.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use mesh30k_api::transactions::TransactionRow;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{Hash, Height};
use mesh30k_platform::files::{Access, if_present, replace};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::JournalError;
use crate::attempt::Attempt;

const LOCKS: &str = "locks";
const DONE: &str = "done";
/// A random owner starts with this many zero bytes, which tells it from the hash of a key.
const UNKEYED_ZEROS: usize = 16;

/// Identifies the record of one command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct RecordName {
    pub(super) intent: Hash,
    pub(super) owner: Hash,
}

impl RecordName {
    /// Returns the name for a command with an idempotency key.
    pub(super) fn keyed(intent: Hash, key: &str) -> Self {
        Self {
            intent,
            owner: Hash::of(key.as_bytes()),
        }
    }

    /// Returns a new name for a command without a key.
    pub(super) fn unique(intent: Hash) -> Result<Self, getrandom::Error> {
        let mut owner = [0; 32];
        getrandom::fill(&mut owner[UNKEYED_ZEROS..])?;
        Ok(Self {
            intent,
            owner: Hash(owner),
        })
    }

    pub(super) fn is_keyed(self) -> bool {
        !self.owner.0.starts_with(&[0; UNKEYED_ZEROS])
    }

    fn parse(file_name: &str) -> Option<Self> {
        let (intent, owner) = file_name.strip_suffix(".json")?.split_once('-')?;
        Some(Self {
            intent: intent.parse().ok()?,
            owner: owner.parse().ok()?,
        })
    }
}

#[derive(Serialize, Deserialize)]
struct Record {
    /// The canonical encoding of the signed transaction.
    hex: String,
    absent_until: Height,
}

/// The result of a command with an idempotency key. It outlives the node's blocks.
#[derive(Serialize, Deserialize)]
pub(super) struct Done {
    pub(super) intent: Hash,
    pub(super) row: TransactionRow,
}

/// The lock of a running command. If it is dropped without [`Self::release`], the command counts as
/// interrupted.
pub struct Claim {
    /// The files that [`Self::release`] deletes.
    files: Vec<PathBuf>,
    _lock: File,
}

impl Claim {
    /// Forgets the command, because its user knows the outcome.
    ///
    /// # Errors
    /// Fails if a file cannot be deleted.
    pub fn release(self) -> Result<(), JournalError> {
        self.files.iter().try_for_each(|file| delete(file))
    }

    /// Makes [`Self::release`] also delete these files of earlier commands.
    pub(super) fn replacing(mut self, files: impl IntoIterator<Item = PathBuf>) -> Self {
        self.files.extend(files);
        self
    }

    /// Makes [`Self::release`] delete nothing.
    pub(super) fn keeping_record(mut self) -> Self {
        self.files.clear();
        self
    }
}

/// The directory of one account's journal.
pub(super) struct Store {
    dir: PathBuf,
}

impl Store {
    pub(super) const fn at(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// Locks a record. Waits while another command with the same idempotency key runs.
    pub(super) fn claim(&self, name: RecordName) -> Result<Claim, JournalError> {
        let [record, path] = self.files_of(name);
        let lock = create_parent(&path)
            .and_then(|()| File::create(&path))
            .and_then(|file| file.lock().map(|()| file))
            .map_err(failed(&path))?;
        Ok(Claim {
            files: vec![record, path],
            _lock: lock,
        })
    }

    /// Returns the paths of a record and of its lock.
    pub(super) fn files_of(&self, name: RecordName) -> [PathBuf; 2] {
        [self.record_file(name), self.lock_file(name.owner)]
    }

    /// Lists all records.
    pub(super) fn names(&self) -> Result<Vec<RecordName>, JournalError> {
        let entries = fs::read_dir(&self.dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        Ok(if_present(entries)
            .map_err(failed(&self.dir))?
            .unwrap_or_default()
            .iter()
            .filter_map(|entry| RecordName::parse(entry.file_name().to_str()?))
            .collect())
    }

    /// Lists the records of this operation whose commands no longer run.
    pub(super) fn abandoned(&self, intent: Hash) -> Result<Vec<RecordName>, JournalError> {
        let mut abandoned = Vec::new();
        for name in self.names()? {
            if name.intent == intent && !self.is_running(name.owner)? {
                abandoned.push(name);
            }
        }
        Ok(abandoned)
    }

    /// Returns the record of an idempotency key.
    pub(super) fn record_of(&self, owner: Hash) -> Result<Option<RecordName>, JournalError> {
        Ok(self.names()?.into_iter().find(|name| name.owner == owner))
    }

    /// Returns `None` if the record does not exist.
    pub(super) fn read(&self, name: RecordName) -> Result<Option<Attempt>, JournalError> {
        let path = self.record_file(name);
        let Some(record) = read_json::<Record>(&path)? else {
            return Ok(None);
        };
        let signed = hex::decode(record.hex)
            .map_err(io::Error::other)
            .and_then(|bytes| SignedTransaction::from_bytes(&bytes).map_err(io::Error::other))
            .map_err(failed(&path))?;
        Ok(Some(Attempt {
            signed,
            absent_until: record.absent_until,
        }))
    }

    pub(super) fn write(&self, name: RecordName, attempt: &Attempt) -> io::Result<()> {
        let record = Record {
            hex: hex::encode(attempt.signed.to_bytes()),
            absent_until: attempt.absent_until,
        };
        write_json(&self.record_file(name), &record)
    }

    pub(super) fn remove(&self, name: RecordName) -> Result<(), JournalError> {
        delete(&self.record_file(name))
    }

    pub(super) fn done(&self, owner: Hash) -> Result<Option<Done>, JournalError> {
        read_json(&self.done_file(owner))
    }

    pub(super) fn write_done(&self, owner: Hash, done: &Done) -> io::Result<()> {
        write_json(&self.done_file(owner), done)
    }

    fn is_running(&self, owner: Hash) -> Result<bool, JournalError> {
        let path = self.lock_file(owner);
        let Some(file) = if_present(File::open(&path)).map_err(failed(&path))? else {
            return Ok(false);
        };
        // The lock is shared, so that two readers do not take each other for the command.
        match file.try_lock_shared() {
            Ok(()) => Ok(false),
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(error)) => Err(failed(&path)(error)),
        }
    }

    fn record_file(&self, RecordName { intent, owner }: RecordName) -> PathBuf {
        self.dir.join(format!("{intent}-{owner}.json"))
    }

    fn lock_file(&self, owner: Hash) -> PathBuf {
        self.dir.join(LOCKS).join(owner.to_string())
    }

    fn done_file(&self, owner: Hash) -> PathBuf {
        self.dir.join(DONE).join(format!("{owner}.json"))
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> JournalError {
    move |source| JournalError::File {
        path: path.to_owned(),
        source,
    }
}

fn create_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().unwrap_or(path);
    DirBuilder::new().recursive(true).mode(0o700).create(parent)
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, JournalError> {
    let value = fs::read(path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
    if_present(value).map_err(failed(path))
}

fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    create_parent(path)?;
    replace(path, &serde_json::to_vec(value)?, Access::Owner)
}

/// Needs no sync, because a record that returns after a power cut only makes a command ask.
fn delete(path: &Path) -> Result<(), JournalError> {
    if_present(fs::remove_file(path)).map_err(failed(path))?;
    Ok(())
}
