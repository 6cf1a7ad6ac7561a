//! Reads and damages the store of a node.

use std::fs;
use std::path::{Path, PathBuf};

use mesh30k_home::store::{DIR, Log, Store, Table};
use mesh30k_ledger::types::Hash;
use serde_json::Value;

/// Returns what the store of a node has now. The node may be running.
///
/// # Panics
/// If the node has no intact store.
pub fn snapshot(data_dir: &Path) -> Store {
    Store::open_read_only(data_dir)
        .expect("the store is intact")
        .expect("the node has a store")
}

/// Returns the records of a task's journal, as a JSON array.
///
/// # Panics
/// If they cannot be read.
pub fn task_journal(store: &Store, task: &str) -> String {
    let id: Hash = task.parse().expect("a task's id");
    let records = Log::new(store, Table::Tasks, &id.0)
        .read()
        .remaining_records::<Value>();
    Value::from(records.expect("the journal is intact")).to_string()
}

/// Returns the key of one of a run's values in [`Table::RunItems`], such as its `summary`.
pub fn run_item_key(run: Hash, name: &str) -> Vec<u8> {
    [run.0.as_slice(), name.as_bytes()].concat()
}

/// Returns the path of the store's newest write-ahead log.
///
/// # Panics
/// If there is none.
pub fn write_ahead_log(data_dir: &Path) -> PathBuf {
    let entries = fs::read_dir(data_dir.join(DIR)).expect("the node has a store");
    let paths = entries.map(|entry| entry.expect("the store can be listed").path());
    paths
        .filter(|path| path.extension().is_some_and(|it| it == "log"))
        .max()
        .expect("a write-ahead log")
}
