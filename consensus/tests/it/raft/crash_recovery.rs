//! Opening a database drops a torn tail, and fails if a durable write is lost.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;

use mesh30k_consensus::storage::{
    KvStore, RocksMemory, RocksStore, StoreError, Table, WriteBatch, abort_on_fatal,
};
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const NOTE: &str = "SYNCED";
const SECTOR_BYTES: usize = 512;
/// No log record crosses the end of a block.
const BLOCK_BYTES: usize = 32 << 10;
const RUNS: usize = 6;
const WRITES: u32 = 40;

/// Returns a temporary directory, in memory if possible, because these tests sync very often.
fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap()
}

fn open(folder: &Path) -> Result<RocksStore, StoreError> {
    let memory = RocksMemory {
        block_cache_bytes: 256 << 10,
        memtable_bytes: 64 << 10,
    };
    RocksStore::open_with(folder, memory, abort_on_fatal())
}

fn write(store: &RocksStore, table: Table, key: u32, value: Vec<u8>, is_durable: bool) {
    let mut batch = WriteBatch::new();
    batch.put(table, key.to_be_bytes().to_vec(), value);
    if !is_durable {
        return store.write(&batch).unwrap();
    }
    let (tx, rx) = sync_channel(1);
    store.write_durable(&batch, Box::new(move |done| tx.send(done).unwrap()));
    rx.recv().unwrap().unwrap();
}

fn contents(folder: &Path) -> BTreeMap<PathBuf, u64> {
    let files = fs::read_dir(folder)
        .unwrap()
        .map(|file| file.unwrap().path());
    // A file may be deleted during the listing.
    files
        .filter_map(|path| Some((path.clone(), fs::metadata(path).ok()?.len())))
        .collect()
}

fn logs(folder: &Path) -> Vec<PathBuf> {
    contents(folder)
        .into_keys()
        .filter(|path| path.extension().is_some_and(|end| end == "log"))
        .collect()
}

/// Copies the database directory to simulate killing the process at this moment.
fn killed(folder: &Path) -> tempfile::TempDir {
    loop {
        let copy = scratch();
        let before = contents(folder);
        let to = |path: &PathBuf| copy.path().join(path.file_name().unwrap());
        let is_whole = before.keys().all(|path| fs::copy(path, to(path)).is_ok());
        // If the files changed, a compaction was running, so retry.
        if is_whole && contents(folder) == before {
            return copy;
        }
    }
}

/// Creates a database whose first write went to an otherwise idle table. Many memtables have filled
/// up since, and the last write is durable.
fn after_several_flushes() -> tempfile::TempDir {
    let folder = scratch();
    let store = open(folder.path()).unwrap();
    write(&store, Table::Misc, 0, vec![7], true);
    for key in 0..10_000 {
        write(&store, Table::State, key, vec![1], false);
    }
    write(&store, Table::RaftMeta, 0, vec![8], true);
    drop(store);
    folder
}

/// RocksDB skips zeros in a log without an error, because it takes them for preallocated space.
#[test]
fn zeroed_wal_never_loses_write_to_idle_table() {
    let folder = after_several_flushes();
    for log in logs(folder.path()) {
        let copy = killed(folder.path());
        let zeros = vec![0; fs::read(&log).unwrap().len()];
        fs::write(copy.path().join(log.file_name().unwrap()), zeros).unwrap();

        if let Ok(store) = open(copy.path()) {
            let first = store.get(Table::Misc, &0_u32.to_be_bytes()).unwrap();
            assert_eq!(first, Some(vec![7]), "{log:?}");
        }
    }
}

#[test]
fn lost_newest_wal_fails_open_without_modifying_files() {
    let folder = after_several_flushes();
    let newest = logs(folder.path()).pop().unwrap();
    let whole = fs::read(&newest).unwrap();
    let lost: [(&str, &dyn Fn()); 3] = [
        ("gone", &|| fs::remove_file(&newest).unwrap()),
        ("empty", &|| fs::write(&newest, []).unwrap()),
        ("never written", &|| {
            fs::write(&newest, vec![0; whole.len()]).unwrap()
        }),
    ];
    for (how, lose) in lost {
        lose();
        let before = contents(folder.path());
        // Without the marker file, RocksDB does not notice the loss.
        let unnoticed = killed(folder.path());
        fs::remove_file(unnoticed.path().join(NOTE)).unwrap();
        let older = open(unnoticed.path()).expect(how);
        assert_eq!(
            older.get(Table::RaftMeta, &0_u32.to_be_bytes()).unwrap(),
            None,
            "{how}"
        );

        let refused = open(folder.path()).map(|_| ()).expect_err(how);
        assert!(
            matches!(&refused, StoreError::Corrupt { reason } if reason.contains("writes")),
            "{how}: {refused}"
        );
        assert_eq!(contents(folder.path()), before, "{how}");
        fs::write(&newest, &whole).unwrap();
    }
    let store = open(folder.path()).unwrap();
    assert_eq!(
        store.get(Table::RaftMeta, &0_u32.to_be_bytes()).unwrap(),
        Some(vec![8])
    );
}

/// Damages a log from byte `synced` on, as a power loss can: the file has any length, and each
/// sector has arrived, reads as zeros, or has old content.
fn tear(log: &Path, synced: usize, rng: &mut ChaCha8Rng) {
    let mut bytes = fs::read(log).unwrap();
    bytes.truncate(rng.random_range(synced..=bytes.len()));
    let head_bytes = synced.next_multiple_of(SECTOR_BYTES).min(bytes.len()) - synced;
    let (head, rest) = bytes[synced..].split_at_mut(head_bytes);
    for sector in [head].into_iter().chain(rest.chunks_mut(SECTOR_BYTES)) {
        match rng.random_range(0..10) {
            0 => sector.fill(0),
            1 => rng.fill_bytes(sector),
            _ => {}
        }
    }
    fs::write(log, bytes).unwrap();
}

/// Appends a record to the manifest, of which only the first sector arrives.
fn tear_manifest(folder: &Path) {
    let current = fs::read_to_string(folder.join("CURRENT")).unwrap();
    let manifest = folder.join(current.trim_end());
    let mut bytes = fs::read(&manifest).unwrap();
    let start = bytes.len();
    // A checksum, a length of two sectors, and the type of a whole record.
    bytes.extend([1, 2, 3, 4, 0, 4, 1]);
    let end = bytes.len() + 2 * SECTOR_BYTES;
    bytes.resize(bytes.len().next_multiple_of(SECTOR_BYTES), 7);
    bytes.resize(end, 0);
    if start / BLOCK_BYTES == end / BLOCK_BYTES {
        fs::write(manifest, bytes).unwrap();
    }
}

#[test]
fn damage_to_any_file_is_harmless_or_detected() {
    let mut rng = ChaCha8Rng::seed_from_u64(0);
    let folder = scratch();
    let table_of = |key: u32| Table::ALL[key as usize % Table::ALL.len()];
    let store = open(folder.path()).unwrap();
    for key in 0..4 * WRITES {
        write(&store, table_of(key), key, vec![7; 3_000], true);
    }
    drop(store);

    for (file, size) in contents(folder.path())
        .into_iter()
        .filter(|(_, size)| *size > 0)
    {
        let name = file.file_name().unwrap();
        // Only in a log or a manifest does the effect depend on the place.
        let is_log = file.extension().is_some_and(|end| end == "log")
            || name.to_str().unwrap().starts_with("MANIFEST");
        for trial in 0..if is_log { 12 } else { 1 } {
            let mut bytes = fs::read(&file).unwrap();
            let at = rng.random_range(0..size) as usize;
            match trial % 3 {
                0 => bytes[at] ^= 1,
                1 => bytes.truncate(at),
                _ => bytes[at..].fill(0),
            }
            let copy = killed(folder.path());
            fs::write(copy.path().join(name), &bytes).unwrap();

            let case = format!("{name:?}, trial {trial}, byte {at} of {size}");
            let Ok(store) = open(copy.path()) else {
                assert_ne!(name, NOTE);
                assert!(fs::read(copy.path().join(name)).unwrap() == bytes, "{case}");
                continue;
            };
            for key in 0..4 * WRITES {
                if let Ok(value) = store.get(table_of(key), &key.to_be_bytes()) {
                    assert!(value == Some(vec![7; 3_000]), "{case}: key {key} is lost");
                }
            }
        }
    }
}

/// Each run ends with a clean shutdown, or with a power loss that tears the logs.
#[test]
fn durable_writes_survive_torn_wal_tail() {
    for seed in 0..4 {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut folder = scratch();
        let mut durable = BTreeMap::new();
        for life in 0..RUNS {
            let store = open(folder.path())
                .unwrap_or_else(|error| panic!("seed {seed}, life {life}: {error}"));
            for ((table, key), value) in &durable {
                let found = store.get(*table, &u32::to_be_bytes(*key)).unwrap();
                assert_eq!(
                    found.as_ref(),
                    Some(value),
                    "seed {seed}, life {life}: {table:?} {key}"
                );
            }
            for key in 0..WRITES {
                let table = Table::ALL[rng.random_range(0..Table::ALL.len())];
                let mut value = vec![0; rng.random_range(1..16_000)];
                rng.fill_bytes(&mut value);
                write(&store, table, key, value.clone(), true);
                durable.insert((table, key), value);
            }
            let newest = logs(folder.path()).pop().unwrap();
            let durable_bytes = fs::metadata(&newest).unwrap().len();
            if rng.random_bool(0.3) {
                continue;
            }
            for key in 0..rng.random_range(0..20) {
                write(&store, Table::Misc, WRITES + key, vec![1; 3_000], false);
            }
            let left = killed(folder.path());
            let newest_left = logs(left.path()).pop().unwrap();
            // If the WAL has rolled over, the new file contains no durable writes and may be
            // truncated anywhere.
            let at_least = if newest_left.file_name() == newest.file_name() {
                durable_bytes
            } else {
                0
            };
            tear(&newest_left, at_least as usize, &mut rng);
            if rng.random_bool(0.5) {
                tear_manifest(left.path());
            }
            drop(store);
            folder = left;
        }
    }
}

#[test]
fn image_of_open_database_has_all_earlier_writes() {
    let home = scratch();
    let folder = home.path().join("db");
    let store = open(&folder).unwrap();
    for key in 0..WRITES {
        write(&store, Table::Blocks, key, vec![7; 8 << 10], false);
    }
    let image = RocksStore::open_image(&folder, &home.path().join("image")).unwrap();
    write(&store, Table::Blocks, WRITES, vec![7], true);
    for key in 0..=WRITES {
        assert_eq!(
            image
                .get(Table::Blocks, &key.to_be_bytes())
                .unwrap()
                .is_some(),
            key < WRITES
        );
    }
}

#[test]
fn truncated_blob_file_is_refused() {
    let home = scratch();
    write(
        &open(home.path()).unwrap(),
        Table::RaftLog,
        1,
        vec![7; 8 << 10],
        true,
    );
    // Recovery moves the value from the WAL to a blob file.
    drop(open(home.path()).unwrap());
    let blob = contents(home.path())
        .into_keys()
        .find(|path| path.extension().is_some_and(|end| end == "blob"));
    fs::write(blob.unwrap(), "").unwrap();
    assert!(matches!(open(home.path()), Err(StoreError::Corrupt { .. })));
}

#[test]
fn manifest_that_has_lost_a_table_is_refused() {
    let folder = scratch();
    write(&open(folder.path()).unwrap(), Table::Misc, 0, vec![7], true);
    let current = fs::read_to_string(folder.path().join("CURRENT")).unwrap();
    let manifest = folder.path().join(current.trim_end());
    let bytes = fs::read(&manifest).unwrap();
    let name_at = bytes.windows(4).position(|name| name == b"misc").unwrap();
    fs::write(manifest, &bytes[..name_at]).unwrap();
    assert!(matches!(
        open(folder.path()),
        Err(StoreError::Corrupt { .. })
    ));
}
