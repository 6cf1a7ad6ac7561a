//! State round trips: copying all entries, export and import, and snapshot restore.

use mesh30k_ledger::export::{export, import};
use mesh30k_ledger::finality::Header;
use mesh30k_ledger::restore::{belongs_in_snapshot, restore};
use mesh30k_ledger::state::{ChangeSet, MemoryState};

fn written(changes: ChangeSet) -> MemoryState {
    let mut state = MemoryState::new();
    state.apply(changes);
    state
}

/// Asserts that every round trip preserves all records, tree nodes and the root. `last` is the
/// header of the latest block.
pub fn check(state: &MemoryState, last: &Header) {
    let entries = || {
        state
            .entries()
            .map(|(key, value)| (key.to_vec(), value.to_vec()))
    };
    let read_again = written(entries().map(|(key, value)| (key, Some(value))).collect());
    assert!(read_again == *state, "written and read again");

    let mut lines = Vec::new();
    export(state, |line| lines.push(line)).unwrap();
    // In the chain domain (`c`), only the marks of punished offences (`cy` and `cz`) have no JSON
    // form.
    let is_raw =
        |line: &&String| line.starts_with(r#"{"key":"63"#) && line.contains(r#"","bytes":""#);
    let raw = lines
        .iter()
        .filter(is_raw)
        .find(|line| !["79", "7a"].contains(&&line[10..12]));
    assert_eq!(
        raw, None,
        "a record is missing from the table in `export.rs`"
    );
    let imported = written(import(lines.iter().map(String::as_str)).unwrap());
    assert!(imported == *state, "exported and imported");

    let restored = restore(entries().filter(|(key, _)| belongs_in_snapshot(key)), last).unwrap();
    assert!(written(restored.changes) == *state, "taken from a snapshot");
}
