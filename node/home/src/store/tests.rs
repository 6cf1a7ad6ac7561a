use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use mesh30k_runtime::losses;

use super::*;

/// Returns a temporary directory, in memory if possible, because these tests sync hundreds of
/// times.
fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap()
}

fn put(store: &Store, table: Table, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
    let mut batch = Batch::default();
    batch.put(table, key, value);
    store.write(batch)
}

fn keys(store: &Store, table: Table, prefix: &[u8]) -> Vec<Vec<u8>> {
    store
        .scan(table, prefix)
        .map(|entry| entry.unwrap().0)
        .collect()
}

/// Copies a data directory. If its store is open, the copy is what a crash of the process would
/// leave.
fn copy_of(dir: &Path) -> tempfile::TempDir {
    let copy = scratch();
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(dir.join("."))
            .arg(copy.path())
            .status()
            .unwrap()
            .success()
    );
    copy
}

fn files(dir: &Path) -> Vec<PathBuf> {
    database::files(&dir.join(DIR)).unwrap()
}

fn write_ahead_log(dir: &Path) -> PathBuf {
    files(dir)
        .into_iter()
        .filter(|file| file.extension().is_some_and(|it| it == "log"))
        .max()
        .unwrap()
}

/// Returns an open store with the keys 0 to 29 in table files of two sessions and in its
/// write-ahead log.
fn filled(dir: &Path) -> Store {
    let mut store = Store::open(dir).unwrap();
    for key in 0..30 {
        put(&store, Table::Tasks, &[key], b"value").unwrap();
        if key == 9 {
            drop(store);
            store = Store::open(dir).unwrap();
        } else if key == 19 {
            store.compact(Table::Results, &[0], &[1]).unwrap();
        }
    }
    store.sync().unwrap();
    store
}

#[test]
fn scan_returns_one_prefix_of_one_table_across_pages() {
    let dir = scratch();
    let store = Store::open(dir.path()).unwrap();
    let wanted: Vec<_> = (0..600_u16)
        .map(|number| [[255].as_slice(), &number.to_be_bytes()].concat())
        .collect();
    let mut batch = Batch::default();
    for key in &wanted {
        batch.put(Table::Results, key, b"");
    }
    batch.put(Table::Results, &[254], b"");
    batch.put(Table::Tasks, &[], b"");
    batch.delete(Table::Results, &wanted[0]);
    store.write(batch).unwrap();
    assert_eq!(keys(&store, Table::Results, &[255]), wanted[1..]);
    assert_eq!(keys(&store, Table::Results, &[]).len(), 600);
}

#[test]
fn loss_of_an_unsynced_write_is_no_damage() {
    let dir = scratch();
    let store = filled(dir.path());
    let synced_bytes = write_ahead_log(dir.path()).metadata().unwrap().len();
    put(&store, Table::Tasks, &[30], b"not synced").unwrap();
    let crashed = copy_of(dir.path());
    File::options()
        .write(true)
        .open(write_ahead_log(crashed.path()))
        .unwrap()
        .set_len(synced_bytes)
        .unwrap();
    let reopened = Store::open(crashed.path()).unwrap();
    assert_eq!(
        (reopened.epoch(), keys(&reopened, Table::Tasks, &[]).len()),
        (store.epoch(), 30)
    );
    assert_eq!(losses::warning(crashed.path()), None);
}

#[test]
fn crash_with_a_torn_write_loses_nothing() {
    let dir = scratch();
    let store = filled(dir.path());
    put(&store, Table::Tasks, &[30], b"not synced").unwrap();
    let crashed = copy_of(dir.path());
    File::options()
        .append(true)
        .open(write_ahead_log(crashed.path()))
        .unwrap()
        .write_all(b"half a record")
        .unwrap();
    for _ in 0..2 {
        let reopened = Store::open(crashed.path()).unwrap();
        assert_eq!(
            (reopened.epoch(), keys(&reopened, Table::Tasks, &[]).len()),
            (store.epoch(), 31)
        );
    }
    assert_eq!(losses::warning(crashed.path()), None);
}

#[test]
fn damage_to_any_file_is_harmless_or_reported_once() {
    let dir = scratch();
    let store = filled(dir.path());
    for file in files(dir.path())
        .into_iter()
        .chain([dir.path().join(MARK_FILE)])
    {
        let name = file.strip_prefix(dir.path()).unwrap();
        let bytes = fs::read(&file).unwrap();
        let mut flipped = bytes.clone();
        if let Some(byte) = flipped.get_mut(20) {
            *byte ^= 1;
        }
        let cuts = [0, bytes.len() / 2, bytes.len().saturating_sub(1)]
            .map(|length| Some(&bytes[..length]));
        for content in cuts.into_iter().chain([Some(flipped.as_slice()), None]) {
            let case = format!(
                "{} with {:?} of {} bytes",
                name.display(),
                content.map(<[u8]>::len),
                bytes.len()
            );
            let copy = copy_of(dir.path());
            match content {
                Some(content) => fs::write(copy.path().join(name), content).unwrap(),
                None => fs::remove_file(copy.path().join(name)).unwrap(),
            }
            let repaired = Store::open(copy.path()).expect(&case);
            let kept = keys(&repaired, Table::Tasks, &[]).len();
            let is_reported = fs::remove_file(copy.path().join(losses::FILE)).is_ok();
            assert_eq!(is_reported, repaired.epoch() != store.epoch(), "{case}");
            assert!(
                kept == 30 || (is_reported && kept >= 20),
                "{case}: {kept} keys"
            );

            put(&repaired, Table::Tasks, &[30], b"").unwrap();
            let epoch = repaired.epoch();
            drop(repaired);
            let reopened = Store::open(copy.path()).unwrap();
            assert_eq!(
                (reopened.epoch(), keys(&reopened, Table::Tasks, &[]).len()),
                (epoch, kept + 1),
                "{case}"
            );
        }
    }
}

#[test]
fn bad_block_does_not_cost_the_rest_of_its_file() {
    let dir = scratch();
    let store = Store::open(dir.path()).unwrap();
    for key in 0..5_000_u16 {
        put(&store, Table::Tasks, &key.to_be_bytes(), &[7; 100]).unwrap();
    }
    store.compact(Table::Tasks, &[0], &[255]).unwrap();
    drop(store);
    let table = files(dir.path())
        .into_iter()
        .find(|file| file.extension().is_some_and(|it| it == "sst"))
        .unwrap();
    let mut bytes = fs::read(&table).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&table, bytes).unwrap();
    for _ in 0..2 {
        let kept = keys(&Store::open(dir.path()).unwrap(), Table::Tasks, &[]).len();
        assert!((4_900..5_000).contains(&kept), "{kept} keys");
    }
    assert!(losses::warning(dir.path()).is_some());
}

#[test]
fn loss_of_all_writes_since_a_repair_is_detected() {
    let dir = scratch();
    let write = |count: u8| {
        let store = Store::open(dir.path()).unwrap();
        for key in 0..count {
            put(&store, Table::Tasks, &[key], b"value").unwrap();
        }
        store.sync().unwrap();
        store.epoch()
    };
    write(20);
    let mut epochs = vec![write(1)];
    for _ in 0..2 {
        for log in files(dir.path())
            .into_iter()
            .filter(|file| file.extension().is_some_and(|it| it == "log"))
        {
            fs::write(log, "").unwrap();
        }
        let epoch = write(1);
        assert!(
            !epochs.contains(&epoch),
            "an earlier epoch is back, so its tasks could pay twice"
        );
        epochs.push(epoch);
    }
}

#[test]
fn later_repair_keeps_the_unreadable_files_of_an_earlier_one() {
    let dir = scratch();
    let contents = ["first", "second", "third"];
    for content in contents {
        // A store that starts empty uses the same file names again.
        drop(Store::open(dir.path()).unwrap());
        for file in files(dir.path()) {
            fs::remove_file(file).unwrap();
        }
        fs::write(dir.path().join(DIR).join("MANIFEST-000005"), content).unwrap();
        drop(Store::open(dir.path()).unwrap());
    }

    let kept = ["lost.damaged", "lost.2.damaged", "lost.3.damaged"].map(|name| {
        fs::read_to_string(dir.path().join(DIR).join(name).join("MANIFEST-000005")).unwrap()
    });
    assert_eq!(kept, contents);
}

#[test]
fn deleted_store_and_interrupted_repair_are_reported() {
    let harms: [fn(&Path); 2] = [
        |dir| fs::remove_dir_all(dir.join(DIR)).unwrap(),
        |dir| database::set_mark(&dir.join(DIR), database::REPAIRING).unwrap(),
    ];
    for harm in harms {
        let dir = scratch();
        let epoch = Store::open(dir.path()).unwrap().epoch();
        harm(dir.path());
        assert!(matches!(
            Store::open_read_only(dir.path()),
            Err(StoreError::Damaged { .. })
        ));
        assert_ne!(Store::open(dir.path()).unwrap().epoch(), epoch);
        assert!(losses::warning(dir.path()).is_some());
    }
}

#[test]
fn backup_of_an_open_store_has_a_new_epoch_and_no_results() {
    let [dir, backup] = [(); 2].map(|()| scratch());
    assert!(Store::open_read_only(dir.path()).unwrap().is_none());
    let store = filled(dir.path());
    put(&store, Table::Results, b"a", b"").unwrap();
    let snapshot = Store::open_read_only(dir.path()).unwrap().unwrap();
    assert!(matches!(
        put(&snapshot, Table::Tasks, b"a", b""),
        Err(StoreError::ReadOnly { .. })
    ));
    snapshot.back_up_to(backup.path()).unwrap();
    let restored = Store::open(backup.path()).unwrap();
    assert_ne!(restored.epoch(), store.epoch());
    assert_eq!(
        [Table::Tasks, Table::Results].map(|table| keys(&restored, table, &[]).len()),
        [30, 0]
    );
    assert_eq!(losses::warning(backup.path()), None);
}

#[test]
fn logs_are_separate_and_report_a_gap() {
    let dir = scratch();
    let store = Store::open(dir.path()).unwrap();
    let log = |id: &[u8]| Log::new(&store, Table::Tasks, id);
    log(b"a").append(&[1, 2, 3]).unwrap();
    log(b"a\0").append(&[4]).unwrap();
    assert_eq!(
        Log::ids(&store, Table::Tasks).unwrap(),
        [b"a".as_slice(), b"a\0"]
    );
    assert!(matches!(
        Log::unused(&store, Table::Tasks, b"a"),
        Err(StoreError::Exists)
    ));
    assert_eq!(
        log(b"a").read().remaining_records::<u8>().unwrap(),
        [1, 2, 3]
    );

    let mut batch = Batch::default();
    batch.delete(Table::Tasks, &keys(&store, Table::Tasks, &[])[1]);
    store.write(batch).unwrap();
    assert!(matches!(
        log(b"a").read().remaining_records::<u8>(),
        Err(StoreError::MissingRecord { number: 1 })
    ));
    log(b"a").replace(&[5]).unwrap();
    assert_eq!(log(b"a").read().remaining_records::<u8>().unwrap(), [5]);
}

#[test]
fn purged_log_leaves_no_trace_in_the_files() {
    let dir = scratch();
    let secret = "qZ7#kP2!xW9";
    let has_secret = || {
        let mut contents = files(dir.path())
            .into_iter()
            .map(|file| fs::read(file).unwrap());
        contents.any(|bytes| String::from_utf8_lossy(&bytes).contains(secret))
    };
    Log::new(&Store::open(dir.path()).unwrap(), Table::Tasks, b"a")
        .append(&[secret])
        .unwrap();
    let mut log = Log::new(&Store::open(dir.path()).unwrap(), Table::Tasks, b"a");
    log.delete().unwrap();
    assert!(has_secret());
    log.purge().unwrap();
    assert!(!has_secret());
}

#[test]
fn empty_store_takes_little_disk_space() {
    let dir = scratch();
    let _store = Store::open(dir.path()).unwrap();
    let bytes: u64 = files(dir.path())
        .iter()
        .map(|file| file.metadata().unwrap().blocks() * 512)
        .sum();
    assert!(bytes < 256 << 10, "{bytes}");
}
