//! Converts the journals of the runs of plans.
//!
//! A journal is also a hash-chained audit log. Its entries keep their numbers, times and texts, but
//! get new hashes, because the first event changes. The chain is verified up to its first break,
//! and later records stay as they are, so a damaged log does not become a valid one.

use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_home::store::{Batch, Log, Store, StoreError, Table};
use mesh30k_ledger::types::Hash;
use mesh30k_plans_core::api::AuditEntry;
use mesh30k_plans_core::record::{Event, FileChange};
use mesh30k_types::blob::BlobRef;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

#[derive(Serialize, Deserialize)]
struct Record {
    entry: AuditEntry,
    /// The exact JSON that `entry.event` is the hash of.
    event: Box<RawValue>,
}

/// The part of a run's plan that the conversion needs.
#[derive(Deserialize)]
struct Definition {
    /// An absolute path, or the name of a folder in `plans/folders`.
    folder: PathBuf,
}

#[derive(Deserialize)]
struct OldFileChange {
    path: String,
    before: Option<Hash>,
    after: Hash,
}

/// Converts the runs of the data directory `dir`. Returns a sentence for the owner if it has any.
pub(super) fn convert(store: &Store, dir: &Path) -> Result<Option<String>, StoreError> {
    let ids = Log::ids(store, Table::Runs)?;
    for id in ids.iter().filter_map(|id| id.first_chunk().copied()) {
        let key = [id.as_slice(), b"plan"].concat();
        let definition: Option<Definition> = store.get_json(Table::RunItems, &key)?;
        let folder = definition.map(|it| it.folder).unwrap_or_default();
        convert_journal(store, Hash(id), &dir.join("plans/folders").join(folder))?;
    }

    Ok((!ids.is_empty()).then(|| {
        "The audit logs of earlier runs of plans keep their entries, but have new hashes."
            .to_owned()
    }))
}

fn convert_journal(store: &Store, id: Hash, folder: &Path) -> Result<(), StoreError> {
    let mut log = Log::new(store, Table::Runs, &id.0);
    let mut reader = log.read();
    let mut old_hash = id;
    let mut new_hash = id;
    loop {
        let Record { mut entry, event } = match reader.next_record() {
            Ok(Some(record)) => record,
            Ok(None) | Err(StoreError::MissingRecord { .. }) => return Ok(()),
            Err(error) => return Err(error),
        };
        if entry.event != Hash::of(event.get().as_bytes()) || entry.hash != entry.chain(&old_hash) {
            return Ok(());
        }
        old_hash = entry.hash;

        let event = convert_event(event, folder).map_err(StoreError::Undecodable)?;
        entry.event = Hash::of(event.get().as_bytes());
        entry.hash = entry.chain(&new_hash);
        new_hash = entry.hash;

        // The record gets the number of the one that was just read, and so replaces it.
        let mut batch = Batch::default();
        log = log.stage(&mut batch, &[Record { entry, event }])?;
        store.write(batch)?;
    }
}

fn convert_event(raw: Box<RawValue>, folder: &Path) -> serde_json::Result<Box<RawValue>> {
    let mut event: Value = serde_json::from_str(raw.get())?;
    if let Some(Value::Object(started)) = event.get_mut("started") {
        started.entry("is_trial").or_insert(json!(false));
    } else if let Some(Value::Object(write)) = event.pointer_mut("/opened/batch/intent/write")
        && !write.contains_key("directories")
    {
        let files: Vec<OldFileChange> =
            serde_json::from_value(write.remove("files").unwrap_or_default())?;
        let files: Vec<FileChange> = files.into_iter().map(|it| it.convert(folder)).collect();
        write.insert("files".to_owned(), json!(files));
        write.insert("directories".to_owned(), json!([]));
    } else {
        return Ok(raw);
    }
    to_raw_value(&serde_json::from_value::<Event>(event)?)
}

impl OldFileChange {
    /// Adds the sizes, which layout 1a did not record. Both contents are only ever compared with
    /// the file. If the file has one of them, its present size is the right one. Otherwise the
    /// hashes differ, and the size does not matter.
    fn convert(self, folder: &Path) -> FileChange {
        let size = fs::symlink_metadata(folder.join(&self.path)).map_or(0, |file| file.len());
        FileChange {
            path: self.path,
            before: self.before.map(|hash| BlobRef { hash, size }),
            after: BlobRef {
                hash: self.after,
                size,
            },
        }
    }
}
