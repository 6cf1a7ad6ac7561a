//! The parts of one task follow each other in a sandbox, and find nothing of the earlier ones.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use mesh30k_ledger::types::Hash;
use mesh30k_native::environment::UNSENT_VARIABLE;
use mesh30k_native::{Confinement, NativeRun};

use crate::host::{Host, NOBODY, is_root, test_as_each_user};

/// Prints the ID and the start time of init, which identify a sandbox's processes.
const IDENTITY: &str = "cut -d ' ' -f 1,22 /proc/$PPID/stat; readlink /proc/self/ns/pid";

/// Prints everything that a part can find out about its sandbox.
const SURVEY: &str = r#"
import ctypes, os, resource, socket
for top in ['.', os.environ['HOME'], os.environ['TMPDIR']] + (['/tmp', '/dev/shm', '/dev/pts'] if os.getppid() == 1 else []):
    for parent, dirs, files in sorted(os.walk(top)):
        for path in [parent] + sorted(os.path.join(parent, name) for name in dirs + files):
            if '/.tmp' in path: continue
            status = os.lstat(path)
            try: attributes = os.listxattr(path)
            except OSError: attributes = []
            content = os.path.isfile(path) and open(path).read()
            print(path.removeprefix(top), oct(status.st_mode), status.st_mtime > 1e9, attributes, content)
print(open(f'/proc/{os.getppid()}/task/{os.getppid()}/children').read().split() == [str(os.getpid())])
print(ctypes.CDLL(None).sem_open(b'/left', 0), resource.getrlimit(resource.RLIMIT_NOFILE), os.umask(0))
if os.getppid() == 1:
    socket.socket().bind(('127.0.0.1', 7000))
    socket.socket(socket.AF_UNIX).bind('\0left')
"#;

/// Each of these leaves something. Some fail in one of the confinements.
const TRACES: &[&str] = &[
    "(setsid sleep 100 &); sleep 100 &",
    "echo x | tee new out/new data/new ~/new $TMPDIR/new; mkdir -p a/b; chmod 0 a/b a; ln -s /etc \
     data/link",
    "python3 -Sc 'import ctypes; ctypes.CDLL(None).sem_open(b\"/left\", 64, 384, 1)'",
    "cp -p data/a time; echo b | dd of=data/a conv=notrunc; touch -r time data/a",
    "python3 -Sc 'import mmap; f = open(\"data/a\", \"r+b\"); m = mmap.mmap(f.fileno(), 0); m[0] = \
     m[0] + 1'",
    "mv data/a x; mv data/b data/a; mv x data/b",
    "mv data other; ln -s other data; rmdir out",
    "chmod 700 data/a data out; touch -d @1 . data/b $TMPDIR",
    "python3 -Sc 'import os; [os.setxattr(path, \"user.left\", b\"x\") for path in [\"data/a\", \
     \"data\", \"out\"]]'",
    "prlimit --pid $PPID --nofile=9; kill -SEGV $PPID; kill -STOP $PPID
     chmod 600 /dev/pts/ptmx; cat /proc/$PPID/environ",
];

/// After these, the next part may get a new sandbox.
const LASTING_TRACES: &[&str] = &[
    "chmod 700 .",
    "chmod 777 $TMPDIR",
    "python3 -Sc 'import os; os.setxattr(\".\", \"user.left\", b\"x\")'",
    "chmod 777 ~",
    "[ $PPID = 1 ] && touch /tmp/new && mv /tmp/.tmp* /tmp/moved",
    "python3 -Sc 'from socket import *; s = create_server((\"\", 7000)); c = \
     create_connection((\"127.0.0.1\", 7000)); s.accept()[0].close()'",
    "python3 -Sc 'from socket import *; s = socket(AF_UNIX); s.bind(\"\\0left\"); a, b = \
     socketpair(); send_fds(a, [b\".\"], [s.fileno(), b.fileno()])'",
];

fn part(host: &Host, script: &str) -> NativeRun {
    let mut run = host.shell(&format!(
        "({IDENTITY}) >&2; set +e\n{{ {script}\n}} 2>/dev/null; true"
    ));
    host.mount(&mut run, "/", "data/a", b"a\n");
    host.mount(&mut run, "/data", "b", b"b\n");
    run.job.env.insert("SURVEY".to_owned(), SURVEY.to_owned());
    run
}

test_as_each_user!(second_part_finds_nothing_of_the_first);
async fn second_part_finds_nothing_of_the_first(user: Option<u32>) {
    for host in Host::each_mode_as(user) {
        let survey = || host.succeed(part(&host, r#"python3 -Sc "$SURVEY" 2>&1; echo exit $?"#));
        let fresh = survey().await;
        assert!(
            fresh.stdout.ends_with("exit 0\n") && fresh.stdout.contains("\nTrue\n0 "),
            "{}",
            fresh.stdout
        );
        for script in TRACES.iter().chain(LASTING_TRACES) {
            let first = host.succeed(part(&host, script)).await;
            let second = survey().await;
            assert_eq!(second.stdout, fresh.stdout, "after {script}");
            let identity = first.stderr.split("mesh30k: killed").next().unwrap();
            assert!(
                LASTING_TRACES.contains(script) || identity == second.stderr,
                "no reuse after {script}"
            );
        }
    }
}

/// Gives a part a task of its own.
fn alone(mut run: NativeRun) -> NativeRun {
    run.task = Hash::of(run.output.as_os_str().as_encoded_bytes());
    run
}

test_as_each_user!(separate_tasks_get_unused_sandboxes);
async fn separate_tasks_get_unused_sandboxes(user: Option<u32>) {
    let host = Host::with_spares(user);
    let survey = || host.succeed(alone(part(&host, r#"python3 -Sc "$SURVEY" 2>&1"#)));
    let fresh = survey().await;
    for script in TRACES.iter().chain(LASTING_TRACES) {
        let first = host.succeed(alone(part(&host, script))).await;
        let second = survey().await;
        assert_eq!(second.stdout, fresh.stdout, "after {script}");
        assert!(
            !first.stderr.starts_with(&second.stderr),
            "reuse after {script}"
        );
    }
}

#[tokio::test]
async fn sandbox_of_a_separate_task_is_built_before_it_arrives() {
    let host = Host::with_spares(None);
    let ticks = |text: &str| text.trim().replace('.', "").parse::<u64>().unwrap();
    let has_spare = async |memory_bytes| {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        let uptime = fs::read_to_string("/proc/uptime").unwrap();
        let mut run = alone(host.shell("cut -d ' ' -f 22 /proc/1/stat"));
        run.grant.memory_bytes = memory_bytes;
        ticks(&host.succeed(run).await.stdout) + 1 < ticks(uptime.split(' ').next().unwrap())
    };

    // A busy machine may be late with any one spare.
    let mut attempts = 0;
    while !has_spare(512 << 20).await {
        attempts += 1;
        assert!(attempts < 50);
    }
    assert!(!has_spare(511 << 20).await);
}

#[tokio::test]
async fn package_guard_stays_until_a_part_changes_it_or_gets_other_inputs() {
    const GUARD: &str = "$TMPDIR/.tmp-python/sitecustomize.py";
    for host in Host::each_mode_as(is_root().then_some(NOBODY)) {
        let run = async |input: &str, then: &str| {
            let mut run = host.shell(&format!(
                "stat -c %.9Z {GUARD}; find . -mindepth 1 ! -name out | xargs stat -c %.9Z | sort | tail -n 1
                 cksum <{GUARD}; {then}"
            ));
            host.mount(&mut run, "/", input, b"");
            run.job
                .env
                .insert(UNSENT_VARIABLE.to_owned(), "modules gone".to_owned());
            // A slow start is worth the wait for a coarse clock; see below.
            let trees = Arc::clone(&run.trees);
            run.trees = Arc::new(move |hash, files| {
                std::thread::sleep(std::time::Duration::from_millis(10));
                trees(hash, files)
            });
            let stdout = host.succeed(run).await.stdout;
            let lines: Vec<_> = stdout.lines().map(str::to_owned).collect();
            assert!(
                lines[0] >= lines[1],
                "the input is newer than the guard: {lines:?}"
            );
            lines
        };

        let first = run("a", "").await;
        let second = run("a", &format!("echo pass >{GUARD}")).await;
        let is_ext4 = rustix::fs::statfs(host.path("opt")).unwrap().f_type == 0xef53;
        assert!(first == second || !is_ext4, "{first:?} {second:?}");
        assert_eq!(run("a", "").await[2], first[2]);
        // Removing a part's file changes the directory of an input.
        for _ in 0..2 {
            assert_eq!(run("data/b", "touch data/new").await[2], first[2]);
        }
        host.succeed(host.shell(&format!("test ! -e {GUARD}")))
            .await;
    }
}

test_as_each_user!(parts_share_no_process_id);
async fn parts_share_no_process_id(user: Option<u32>) {
    let script = "echo $$; sh -c 'echo $$'; ! echo 1 >/proc/sys/kernel/ns_last_pid";
    // Two hosts with one confinement, each of which reuses its sandbox.
    for (left, right) in Host::each_mode_as(user).zip(Host::each_mode_as(user)) {
        let mut ids = BTreeSet::new();
        for (part, host) in (0..6).zip([&left, &right].into_iter().cycle()) {
            let run = NativeRun {
                part,
                ..host.shell(script)
            };
            ids.extend(host.succeed(run).await.stdout.lines().map(str::to_owned));
        }
        assert_eq!(ids.len(), 12, "{ids:?}");
    }
}

#[tokio::test]
async fn restored_input_keeps_its_modification_time() {
    for host in Host::each_mode() {
        let change = || {
            host.succeed(part(
                &host,
                "stat -c %y data/a; sleep 0.02; echo changed >data/a",
            ))
        };
        let first = change().await;
        assert_eq!(change().await.stdout, first.stdout);
    }
}

#[tokio::test]
async fn sandbox_serves_only_one_task_with_one_grant() {
    for host in Host::each_mode() {
        let prefix = host.path("opt/node/prefix");
        fs::create_dir(&prefix).unwrap();
        let identity = async |change: &dyn Fn(&mut NativeRun)| {
            let mut run = NativeRun {
                environment: Some(prefix.clone()),
                ..host.shell(IDENTITY)
            };
            change(&mut run);
            // The start time of a process has a resolution of 10 ms.
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            host.succeed(run).await.stdout
        };
        let first = identity(&|_| ()).await;
        assert_eq!(
            identity(&|run| drop(host.mount(run, "/", "own", b"input"))).await,
            first
        );
        let changes: [&dyn Fn(&mut NativeRun); 4] = [
            &|run| run.grant.memory_bytes += 1,
            &|run| run.job.needs_network = true,
            &|_| {
                fs::remove_dir(&prefix)
                    .and_then(|()| fs::create_dir(&prefix))
                    .unwrap()
            },
            &|run| run.task = Hash::of(b"another task"),
        ];
        for change in changes {
            let before = identity(&|_| ()).await;
            assert_ne!(identity(change).await, before);
        }
    }
}

#[tokio::test]
async fn tasks_that_take_turns_keep_their_sandboxes() {
    let host = Host::new(Confinement::Landlock, None);
    let mut identities = Vec::new();
    for task in [b"a", b"b"].repeat(3) {
        identities.push(
            host.succeed(NativeRun {
                task: Hash::of(task),
                ..host.shell(IDENTITY)
            })
            .await
            .stdout,
        );
    }
    assert_eq!(identities[2..4], identities[4..]);
}

#[tokio::test]
async fn unchanged_tree_is_fetched_once_while_other_mounts_differ() {
    for host in Host::each_mode() {
        let fetches = Arc::new(AtomicU32::new(0));
        for number in 0..3 {
            let mut run = host.shell("cat common; ls");
            host.mount(&mut run, "/", "common", b"common\n");
            host.mount(&mut run, "/", &format!("own-{number}"), b"");
            let common = run.job.mounts[0].tree.hash;
            let trees = Arc::clone(&run.trees);
            let fetches = Arc::clone(&fetches);
            run.trees = Arc::new(move |hash, files| {
                fetches.fetch_add(u32::from(*hash == common), Ordering::Relaxed);
                // A slow start is worth the wait for a coarse clock, so this also holds before
                // Linux 6.13.
                std::thread::sleep(std::time::Duration::from_millis(10));
                trees(hash, files)
            });
            assert_eq!(
                host.succeed(run).await.stdout,
                format!("common\ncommon\nout\nown-{number}\n")
            );
        }
        // Only the change times of some file systems can be trusted.
        let is_ext4 = rustix::fs::statfs(host.path("opt")).unwrap().f_type == 0xef53;
        assert!(fetches.load(Ordering::Relaxed) == 1 || !is_ext4);
    }
}
