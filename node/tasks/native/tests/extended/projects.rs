//! A host keeps the files of a project between tasks. The oracle is a host that has never seen it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_native::{Confinement, InputTree, NativeRun};
use mesh30k_platform::files::version::has_reliable_change_times;
use mesh30k_types::blob::{BlobRef, Tree, TreeEntry};
use mesh30k_types::native::Outputs;
use parking_lot::Mutex;

use crate::host::{Host, add_mount, eventually, test_as_each_user};

/// Prints all that a program can set about its files. A time from after `$START` is `new`.
const SURVEY: &str = r#"
import os, stat, zlib
def time(ns): return 'new' if ns > int(os.environ['START']) else ns
def xattrs(path):
    try: return os.listxattr(path, follow_symlinks=False)
    except OSError as error: return error.errno
def visit(top, path):
    it = os.lstat(path)
    is_read = stat.S_ISREG(it.st_mode) and not path.endswith('unsent')
    print(path.removeprefix(top), oct(it.st_mode), it.st_nlink, it.st_uid, time(it.st_mtime_ns), time(it.st_atime_ns),
          xattrs(path), stat.S_ISDIR(it.st_mode) or it.st_size,
          is_read and zlib.crc32(open(path, 'rb').read()), stat.S_ISLNK(it.st_mode) and os.readlink(path))
    if stat.S_ISDIR(it.st_mode) and not path.endswith('unlisted'):
        for name in sorted(os.listdir(path)):
            if not name.startswith('.tmp'): visit(top, f'{path}/{name}')
for top in ['.', os.environ['HOME'], os.environ['TMPDIR']] + (['/tmp', '/dev/shm'] if os.getppid() == 1 else []):
    visit(top, top)
print(os.path.exists('unlisted/left'))
"#;

/// Each of these leaves something, and none may cost the host its copy of `stable`.
const TRACES: &[&str] = &[
    "echo x | tee new dir/new ~/new $TMPDIR/new; [ $PPID = 1 ] && touch /tmp/new /dev/shm/new; chmod 777 ~",
    "cp -p dir/a time; echo b | dd of=dir/a conv=notrunc; touch -r time dir/a; echo tail >>large",
    "python3 -Sc 'import mmap; f = open(\"large\", \"r+b\"); m = mmap.mmap(f.fileno(), 0); m[0] ^= 1'",
    "mv dir other; ln -s other dir; ln large ~/link",
    "chmod 700 dir large; touch -a -d @1 untimed; touch -h -d @1 . link",
    "python3 -Sc 'import os; [os.setxattr(path, \"user.left\", b\"x\") for path in [\"unsent\", \"unlisted\", \"large\"]]'",
    "touch -r unlisted $TMPDIR/time; touch unlisted/left; touch -r $TMPDIR/time unlisted",
    "rm -r dir link; touch left; exec sleep 100",
];

/// The contents that a host has copied from its blob store.
type Copied = Arc<Mutex<BTreeSet<BlobRef>>>;

/// Returns a task for a version of the project. Each version differs from the one before in several ways.
fn task(host: &Host, version: usize, script: &str) -> (NativeRun, Copied) {
    let mut large = vec![7; [300_000, 700_001, 131_072][version % 3]];
    large[version * 10_000] = 8;
    let mut files = BTreeMap::new();
    let mut file = |content: &[u8], is_executable| {
        let blob = BlobRef::of(content);
        files.insert(
            blob.hash,
            host.write(&format!("opt/node/{}", blob.hash), content),
        );
        TreeEntry::of_file(blob, is_executable)
    };

    let is_odd = version % 2 == 1;
    let time = Some(version as i64 + 1);
    let unsent = TreeEntry::Placeholder {
        size: 99,
        is_executable: false,
    };
    let shifting = if is_odd { "shifting" } else { "shifting/inner" };
    let entries = [
        ("dir", TreeEntry::Directory, time),
        ("dir/a", file(b"a", false), Some(5)),
        ("edited", file(&vec![b'e'; version % 3], false), Some(5)),
        ("large", file(&large, false), time),
        (
            "link",
            TreeEntry::Link(format!("dir/{}", version / 2)),
            Some(5),
        ),
        ("mode", file(b"mode", is_odd), Some(5)),
        (shifting, file(b"shifting", false), Some(5)),
        ("stable", file(b"stable", false), Some(5)),
        ("touched", file(b"touched", false), time.filter(|_| is_odd)),
        ("unlisted", TreeEntry::Unlisted, Some(5)),
        ("unsent", unsent, Some(5)),
        ("untimed", file(b"untimed", false), None),
    ];
    let entries = entries.map(|(path, entry, time)| (path.to_owned(), (entry, time)));
    let listing = Tree::with_times(&entries.into()).unwrap();

    let mut run = host.shell(&format!("set +e; {script}"));
    run.task = Hash::of(run.output.as_os_str().as_encoded_bytes());
    run.job.outputs = Outputs::Project;
    run.job.working_dir = Some("/project".to_owned());
    add_mount(&mut run, "/", InputTree { listing, files });

    let copied = Copied::default();
    let log = Arc::clone(&copied);
    let trees = Arc::clone(&run.trees);
    run.trees = Arc::new(move |hash, wanted| {
        let mut tree = trees(hash, wanted)?;
        let all = Vec::from_iter(tree.listing.files().map(|(_, file)| file));
        let wanted = wanted.unwrap_or(&all);
        tree.files
            .retain(|hash, _| wanted.iter().any(|file| file.hash == *hash));
        log.lock().extend(wanted);
        // A slow start is worth the wait for a coarse clock, so this also holds before Linux 6.13.
        std::thread::sleep(Duration::from_millis(10));
        Ok(tree)
    });
    (run, copied)
}

/// Returns what a job finds of a version, and whether the host has copied the file `stable` for it.
async fn survey(
    host: &Host,
    version: usize,
    change: impl FnOnce(&mut NativeRun),
) -> (String, bool) {
    let (mut run, copied) = task(host, version, r#"python3 -Sc "$SURVEY""#);
    // The clock of a file system may lag by one tick, and all older times must lie before this one.
    tokio::time::sleep(Duration::from_millis(11)).await;
    let start = File::create(host.path("clock"))
        .unwrap()
        .metadata()
        .unwrap()
        .modified()
        .unwrap();
    let start_ns = start
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .as_nanos();
    tokio::time::sleep(Duration::from_millis(11)).await;
    run.job.env.insert("START".to_owned(), start_ns.to_string());
    run.job.env.insert("SURVEY".to_owned(), SURVEY.to_owned());
    change(&mut run);

    let found = host.succeed(run).await.stdout;
    let has_copied = copied.lock().contains(&BlobRef::of(b"stable"));
    (found, has_copied)
}

fn can_keep(host: &Host) -> bool {
    has_reliable_change_times(&File::open(host.path("opt")).unwrap())
}

test_as_each_user!(next_task_finds_what_a_fresh_host_would_give_it);
async fn next_task_finds_what_a_fresh_host_would_give_it(user: Option<u32>) {
    for (host, oracle) in Host::each_mode_as(user).zip(Host::each_mode_as(user)) {
        let mut expected = Vec::new();
        for version in 0..=TRACES.len() / 2 {
            oracle.runner.remove_projects().await;
            let (found, has_copied) = survey(&oracle, version, |_| ()).await;
            assert!(has_copied);
            expected.push(found);
        }

        // Every second survey has an edit.
        for (step, script) in TRACES.iter().enumerate() {
            let (mut run, _) = task(&host, step / 2, script);
            if script.ends_with("sleep 100") {
                run.job.resources.time_ms = Some(200);
            }
            host.run(run).await;
            let version = step.div_ceil(2);
            let (found, has_copied) = survey(&host, version, |_| ()).await;
            assert_eq!(found, expected[version], "after {script}");
            assert_eq!(has_copied, !can_keep(&host), "after {script}");
        }
    }
}

#[tokio::test]
async fn files_serve_only_one_project_of_one_submitter() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let others: [fn(&mut NativeRun); 4] = [
        |_| (),
        |run| run.submitter.0 = NodeId(2),
        |run| run.submitter.1 = "ana".parse().ok(),
        |run| run.job.working_dir = Some("/other".to_owned()),
    ];
    for other in others {
        assert!(survey(&host, 0, other).await.1);
    }
    host.succeed(host.shell("true")).await;

    host.runner
        .trim_projects(u64::MAX, |(node, _)| node != NodeId(2));
    for (index, other) in others.into_iter().enumerate() {
        assert_eq!(
            survey(&host, 0, other).await.1,
            index == 1 || !can_keep(&host)
        );
    }
}

#[tokio::test]
async fn files_outlive_their_sandbox_and_are_checked_until_they_exceed_the_quota() {
    let host = Host::new(Confinement::Bubblewrap, None);
    let (expected, _) = survey(&host, 0, |_| ()).await;
    if !can_keep(&host) {
        return;
    }
    let mut sandboxes = fs::read_dir(host.settings.dir.join("parts")).unwrap();
    let dir = sandboxes.next().unwrap().unwrap().path();
    let only_files_are_left = || fs::read_dir(&dir).unwrap().count() == 1;

    eventually("only the files are left", only_files_are_left).await;
    host.runner.trim_projects(1 << 20, |_| true);
    fs::write(dir.join("job/dir/a"), "b").unwrap();
    fs::write(dir.join("job/stray"), "").unwrap();
    fs::remove_file(dir.join("job/large")).unwrap();
    assert_eq!(survey(&host, 0, |_| ()).await, (expected, false));

    eventually("they are deleted", || {
        host.runner.trim_projects(100_000, |_| true);
        host.is_clean()
    })
    .await;
}

#[tokio::test]
async fn edit_of_a_large_file_writes_only_its_blocks() {
    let host = Host::new(Confinement::Unconfined, None);
    // The program's parent is init, whose parent is the helper.
    let script = "cksum <large; grep wchar /proc/$(cut -d ' ' -f 4 /proc/$PPID/stat)/io";
    let mut content = vec![1; 20 << 20];
    let mut written = Vec::new();
    for task in [b"a", b"b"] {
        content[17 << 20] += 1;
        content.extend(b"appended");
        let mut run = NativeRun {
            task: Hash::of(task),
            ..host.shell(script)
        };
        run.job.outputs = Outputs::Project;
        let blob = host.mount(&mut run, "/", "large", &content);
        let stdout = host.succeed(run).await.stdout;

        let mut cksum = std::process::Command::new("cksum");
        let sum = cksum
            .stdin(File::open(blob).unwrap())
            .output()
            .unwrap()
            .stdout;
        let (found, bytes) = stdout.split_once("wchar: ").unwrap();
        assert_eq!(found.as_bytes(), sum);
        written.push(bytes.trim().parse::<u64>().unwrap());
    }
    assert!(
        written[1] - written[0] < 1 << 20 || !can_keep(&host),
        "{written:?}"
    );
}

#[tokio::test]
async fn file_that_changes_while_a_spare_waits_is_restored() {
    let host = Host::with_spares(None);
    let read = async || host.succeed(task(&host, 0, "cat stable").0).await.stdout;
    for _ in 0..4 {
        assert_eq!(read().await, "stable");
        tokio::time::sleep(Duration::from_millis(200)).await;
        for dir in fs::read_dir(host.settings.dir.join("parts")).unwrap() {
            // A host without reliable change times keeps no file.
            let kept = dir.unwrap().path().join("work/stable");
            if kept.exists() {
                fs::write(kept, "edited").unwrap();
            }
        }
    }
}
