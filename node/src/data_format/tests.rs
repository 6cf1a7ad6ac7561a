use std::cell::RefCell;
use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use mesh30k_platform::files::spare;
use tempfile::TempDir;

use super::migration::Migration;
use super::{Draft, FormatError, MARKER_PREFIX, State, Step, VERSION, check, marker, open};

/// The content of each file by relative path. A directory has `None`.
type Snapshot = BTreeMap<PathBuf, Option<Vec<u8>>>;

/// A file with a spare copy, from which any difference is repaired.
const CHECKPOINT: &str = "checkpoints/own/1";
/// Neither step is idempotent, so running one twice changes the result.
const TWO_STEPS: [Step; 2] = [
    Step {
        summary: "first",
        check: |_| Ok(()),
        write: first,
    },
    Step {
        summary: "second",
        check: |_| Ok(()),
        write: second,
    },
];
/// The data in formats 1, 2 and 3.
const DATA: [&[(&str, &str)]; 3] = [
    &[
        (CHECKPOINT, "a"),
        ("db/1", "x"),
        ("db/2", "y"),
        ("store", "long"),
        ("store.synced", "4"),
    ],
    &[(CHECKPOINT, "a+"), ("db/2", "xy"), ("store", "l")],
    &[(CHECKPOINT, "a++"), ("db/2", "xy"), ("store/log", "l")],
];

fn extend_checkpoint(draft: &mut Draft) -> io::Result<()> {
    let old = fs::read_to_string(draft.old_dir().join(CHECKPOINT))?;
    draft.write(Path::new(CHECKPOINT), format!("{old}+").as_bytes())
}

fn first(draft: &mut Draft) -> io::Result<()> {
    extend_checkpoint(draft)?;
    let merged = [
        fs::read(draft.old_dir().join("db/1"))?,
        fs::read(draft.old_dir().join("db/2"))?,
    ]
    .concat();
    let database = draft.replace(Path::new("db"))?;
    fs::create_dir(&database)?;
    fs::write(database.join("2"), merged)?;
    draft.write(Path::new("store"), b"l")
}

fn second(draft: &mut Draft) -> io::Result<()> {
    extend_checkpoint(draft)?;
    let journal = fs::read(draft.old_dir().join("store"))?;
    draft.remove(Path::new("store"))?;
    draft.write(Path::new("store/log"), &journal)
}

fn snapshot(dir: &Path) -> Snapshot {
    let mut files = Snapshot::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(path) = pending.pop() {
        let content = path.is_file().then(|| fs::read(&path).unwrap());
        if content.is_none() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        }
        files.insert(path.strip_prefix(dir).unwrap().to_owned(), content);
    }
    files
}

fn directory_of(files: &Snapshot) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, content) in files {
        match content {
            Some(bytes) => fs::write(dir.path().join(name), bytes).unwrap(),
            None => fs::create_dir_all(dir.path().join(name)).unwrap(),
        }
    }
    dir
}

fn old_directory() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in DATA[0] {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    marker::write(dir.path(), 1, &|| {}).unwrap();
    spare::repair(dir.path()).unwrap();
    dir
}

fn markers(files: &Snapshot) -> Vec<&str> {
    files
        .keys()
        .map(|name| name.to_str().unwrap())
        .filter(|name| name.starts_with(MARKER_PREFIX))
        .collect()
}

/// Asserts that the repair before a start finds nothing, and that the data is exactly that of
/// `version`.
#[track_caller]
fn assert_data(dir: &Path, version: usize) {
    assert!(spare::repair(dir).unwrap().is_empty());
    let mut found = snapshot(dir);
    found.retain(|name, content| {
        content.is_some()
            && ["checkpoints", "db", "store", "store.synced"]
                .iter()
                .any(|top| name.starts_with(top))
    });
    let expected = DATA[version - 1]
        .iter()
        .map(|&(name, text)| (PathBuf::from(name), Some(text.as_bytes().to_vec())));
    assert_eq!(found, expected.collect::<Snapshot>());
}

/// Returns what is on disk after each change of a migration, which is what a crash at that point
/// leaves.
fn crashes() -> Vec<Snapshot> {
    let dir = old_directory();
    let states = RefCell::new(Vec::new());
    let on_change = || states.borrow_mut().push(snapshot(dir.path()));
    Migration {
        dir: dir.path(),
        steps: &TWO_STEPS,
        on_change: &on_change,
    }
    .run(&|_| {})
    .unwrap();
    let mut states = states.take();
    states.dedup();
    assert!(states.len() > 20, "{}", states.len());
    states
}

#[test]
fn migration_resumes_after_a_crash_at_any_point_even_without_the_newest_marker() {
    for crashed in crashes() {
        let mut damaged = crashed.clone();
        damaged.remove(Path::new(markers(&crashed).last().unwrap()));
        for files in [crashed, damaged] {
            let dir = directory_of(&files);
            Migration::new(dir.path(), &TWO_STEPS).run(&|_| {}).unwrap();
            assert_data(dir.path(), 3);
            let after = snapshot(dir.path());
            assert_eq!(
                markers(&after),
                ["mesh30k-format-3", "mesh30k-format-3.spare"]
            );
            assert!(
                after
                    .keys()
                    .all(|name| !name.to_string_lossy().starts_with("migration")),
                "{after:?}"
            );
        }
    }
}

#[test]
fn no_version_accepts_a_half_migrated_directory() {
    let mut accepted = [false; 3];
    for crashed in crashes() {
        let dir = directory_of(&crashed);
        for version in 1..=3_usize {
            match Migration::new(dir.path(), &TWO_STEPS[..version - 1]).inspect() {
                Ok(State::Current) => {
                    assert_data(dir.path(), version);
                    accepted[version - 1] = true;
                }
                Ok(State::Older { found }) => assert_data(dir.path(), found),
                Ok(State::Interrupted) | Err(FormatError::Newer { .. }) => {}
                Err(other) => panic!("{other}"),
            }
        }
    }
    assert_eq!(accepted, [true; 3]);
}

#[test]
fn replaced_store_loses_its_old_mark() {
    fn empty(draft: &mut Draft) -> io::Result<()> {
        fs::create_dir(draft.replace(Path::new(mesh30k_home::store::DIR))?)
    }
    let dir = old_directory();
    Migration::new(
        dir.path(),
        &[Step {
            summary: "empty",
            check: |_| Ok(()),
            write: empty,
        }],
    )
    .run(&|_| {})
    .unwrap();
    assert!(dir.path().join(mesh30k_home::store::DIR).is_dir());
    assert!(!dir.path().join(mesh30k_home::store::MARK_FILE).exists());
}

#[test]
fn failed_step_changes_nothing() {
    fn fill_disk(draft: &mut Draft) -> io::Result<()> {
        first(draft)?;
        Err(io::ErrorKind::StorageFull.into())
    }
    fn time_out(draft: &mut Draft) -> io::Result<()> {
        first(draft)?;
        Err(io::ErrorKind::TimedOut.into())
    }
    fn write_in_place(draft: &mut Draft) -> io::Result<()> {
        let absolute = draft.old_dir().join("db/3");
        draft.write(&absolute, b"z")
    }
    let dir = old_directory();
    let before = snapshot(dir.path());
    let fail = |step: Step| {
        Migration::new(dir.path(), &[step])
            .run(&|_| {})
            .unwrap_err()
    };
    let full = fail(Step {
        summary: "fill",
        check: |_| Ok(()),
        write: fill_disk,
    });
    assert!(
        full.to_string().contains("free up space") && !full.is_permanent(),
        "{full}"
    );
    let transient = fail(Step {
        summary: "slow disk",
        check: |_| Ok(()),
        write: time_out,
    });
    assert!(
        transient.to_string().contains("still has data format 1") && !transient.is_permanent(),
        "{transient}"
    );
    let wrong = fail(Step {
        summary: "wrong",
        check: |_| Ok(()),
        write: write_in_place,
    });
    assert!(
        wrong.to_string().contains("still has data format 1") && wrong.is_permanent(),
        "{wrong}"
    );
    assert_eq!(snapshot(dir.path()), before);
}

#[test]
fn linked_parts_stay_where_the_owner_keeps_them() {
    let dir = old_directory();
    // On Linux, this is another file system.
    let disk = if cfg!(target_os = "linux") {
        tempfile::tempdir_in("/dev/shm").expect("this test needs a writable /dev/shm")
    } else {
        tempfile::tempdir().unwrap()
    };
    fs::create_dir(disk.path().join("db")).unwrap();
    for (name, text) in [("db/1", "x"), ("db/2", "y"), ("checkpoint", "a")] {
        fs::write(disk.path().join(name), text).unwrap();
    }
    fs::remove_dir_all(dir.path().join("db")).unwrap();
    fs::remove_file(dir.path().join(CHECKPOINT)).unwrap();
    symlink(disk.path().join("db"), dir.path().join("db")).unwrap();
    symlink(disk.path().join("checkpoint"), dir.path().join(CHECKPOINT)).unwrap();
    Migration::new(dir.path(), &TWO_STEPS).run(&|_| {}).unwrap();
    assert_data(dir.path(), 3);
    assert!(dir.path().join("db").is_symlink() && dir.path().join(CHECKPOINT).is_symlink());
}

#[test]
fn version_survives_the_loss_of_one_marker_and_is_never_guessed() {
    let dir = tempfile::tempdir().unwrap();
    open(dir.path()).unwrap().mark_database_created().unwrap();
    fs::write(dir.path().join("db/CURRENT"), "x").unwrap();
    let files = snapshot(dir.path());
    assert_eq!(
        markers(&files).len(),
        2,
        "a new directory records its version"
    );
    for name in markers(&files) {
        fs::remove_file(dir.path().join(name)).unwrap();
        open(dir.path()).unwrap();
        assert_eq!(snapshot(dir.path()), files);
    }
    for name in markers(&files) {
        fs::remove_file(dir.path().join(name)).unwrap();
    }
    assert!(matches!(
        open(dir.path()),
        Err(FormatError::Unversioned { .. })
    ));
}

#[test]
fn newer_directory_is_refused_untouched() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(
        dir.path()
            .join(format!("mesh30k-format-{}.spare", VERSION + 1)),
        "",
    )
    .unwrap();
    let before = snapshot(dir.path());
    assert!(matches!(
        check(dir.path()),
        Err(FormatError::Newer {
            supported: VERSION,
            ..
        })
    ));
    assert!(matches!(open(dir.path()), Err(FormatError::Newer { .. })));
    assert_eq!(snapshot(dir.path()), before);
}
