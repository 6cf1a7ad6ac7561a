//! Many detached tasks with files, and submissions that a full queue or a full disk refuses.

use std::fs;
use std::path::Path;
use std::time::Duration;

use mesh30k_api::tasks::{NativeProgram, Program};
use mesh30k_client::tasks::task;
use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, numbers, ok, started};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use mesh30k_types::blob::BlobRef;

use super::listing::{restart, wait_for_count};
use crate::chaos::full_disk::{READ_ONLY_MIB, RESUME_MIB, SmallDisk};

const COUNT_COLLECTORS: &str = r#"grep -las "$HOME/.*[c]ollectors.d" /proc/[0-9]*/cmdline | wc -l"#;
/// The smallest limit of the queue: one token's tasks with `--within`.
const DEFERRED_MAX: usize = 256;
/// A node evicts no blob for this long after its start (`STARTUP_GRACE_MS`).
const STARTUP_GRACE: Duration = Duration::from_secs(60);

#[test]
fn one_collector_saves_all_detached_tasks() {
    let mut ana = started("ana", "init", "lab --native-jobs none");
    let blocker = occupy_all_cores(&ana);
    let run = r#"mesh30k run --detach --memory 64MiB --out saved-$n -- sh -c "echo $n >out/a.txt""#;
    ok(
        &ana,
        &format!("for n in 0 {}; do {run} & done; wait", numbers(9)),
    );
    wait_for_output(&ana, COUNT_COLLECTORS, "1");

    // Neither an unusable directory nor a reboot keeps the other tasks from being saved.
    ok(&ana, "rmdir saved-0; touch saved-0");
    ok(
        &ana,
        r#"kill $(grep -las "$HOME/.*[c]ollectors.d" /proc/[0-9]*/cmdline | cut -d/ -f3)"#,
    );
    wait_for_output(&ana, COUNT_COLLECTORS, "0");
    restart(&mut ana);
    ok(&ana, &format!("mesh30k task cancel {blocker}"));
    wait_for_output(&ana, "cat saved-*/a.txt || true", &numbers(9));
    wait_for_output(&ana, COUNT_COLLECTORS, "0");
    exits(
        &ana,
        0,
        "mesh30k task list",
        &["background saving", "saved-0"],
    );

    // A new collector saves a part while its task still runs.
    let parts = "sh -c '[ $0 = 1 ] || sleep 600; echo $0 >out/a.txt' {index}";
    ok(
        &ana,
        &format!("mesh30k run --detach --memory 64MiB --out array --array 1-2 -- {parts}"),
    );
    wait_for_output(&ana, "cat array/part-1/a.txt || true", "1");
    ok(&ana, "mesh30k task cancel --all");
    wait_for_output(&ana, COUNT_COLLECTORS, "0");
}

#[test]
fn full_queue_refuses_tasks_until_some_are_cancelled() {
    let ana = started("ana", "init", "lab --native-jobs none");
    occupy_all_cores(&ana);
    let bob = ana
        .api()
        .with_token(&ok(&ana, "mesh30k node token add bob --jobs"));
    let stdin = bob.put_blob_bytes(b"").unwrap();
    let submit = || {
        let program = NativeProgram {
            args: vec!["true".to_owned()],
            ..NativeProgram::default()
        };
        let mut spec = task("true".to_owned(), Program::Native(program), &[stdin]);
        spec.options.within_ms = Some(3_600_000);
        bob.submit_task(&spec)
            .map(drop)
            .map_err(|error| error.to_string())
    };
    for _ in 0..DEFERRED_MAX {
        submit().unwrap();
    }
    let refusal = submit().unwrap_err();
    assert!(
        refusal.contains("the queue is full") && refusal.contains("task cancel"),
        "{refusal}"
    );
    assert_eq!(
        ok(&ana, "mesh30k task cancel --person bob"),
        format!("cancelled {DEFERRED_MAX} tasks")
    );
    wait_until("the queue has room", OUTCOME_TIMEOUT, submit);
}

#[test]
fn full_disk_refuses_a_task_and_keeps_the_others() {
    let mut ana = started("ana", "init", "lab --native-jobs none");
    ana.node = None;
    let store = ana.shell.home().join("data/mesh30k/lab/store");
    let disk = SmallDisk::over(&store);
    restart(&mut ana);
    let blocker = occupy_all_cores(&ana);
    let queued = ok(&ana, "mesh30k run --detach -- echo kept");
    disk.fill();
    fs::write(store.join("rest"), vec![0_u8; 64 << 20]).unwrap_err();
    // A small task could fit into the last page of the write-ahead log.
    let large = "mesh30k run --detach --array 1-999 -- true {index}";
    exits(
        &ana,
        MESH_FAILED,
        large,
        &["was not accepted", "No space left"],
    );

    // The store accepts writes again without a restart.
    disk.make_room();
    ok(&ana, "mesh30k run --detach -- true");
    restart(&mut ana);
    assert_eq!(ana.api().tasks().unwrap().len(), 3);
    ok(&ana, &format!("mesh30k task cancel {blocker}"));
    assert_eq!(ok(&ana, &format!("mesh30k task wait {queued}")), "kept");
}

#[test]
#[ignore = "waits a minute until blobs can be evicted: make soak"]
fn full_disk_keeps_the_inputs_of_failed_tasks() {
    let mut ana = started("ana", "init", "lab --set blobs.repair_s=1");
    ana.node = None;
    ana.shell = ana.shell.with(
        "MESH30K_NODE_DISK_READ_ONLY_MIB",
        &READ_ONLY_MIB.to_string(),
    );
    ana.shell = ana
        .shell
        .with("MESH30K_NODE_DISK_RESUME_MIB", &RESUME_MIB.to_string());
    let dir = ana.shell.home().join("data/mesh30k/lab");
    let disk = SmallDisk::over(&dir);
    restart(&mut ana);
    let before_restart = run_with_piped_input(&ana, 100_001, 3);
    run_with_piped_input(&ana, 100_003, 0);
    restart(&mut ana);
    // The first eviction shows that the grace period after the start has ended.
    fill_until_evicted(&ana, &disk, &dir, 100_003);
    let after_restart = run_with_piped_input(&ana, 100_002, 3);

    // The input of a task that has succeeded shows when the node has evicted all that it may.
    run_with_piped_input(&ana, 100_000, 0);
    fill_until_evicted(&ana, &disk, &dir, 100_000);
    for task in [after_restart, before_restart] {
        exits(&ana, 3, &format!("mesh30k task retry --failed {task}"), &[]);
    }
}

/// Keeps the disk of the node in `dir` full until the node has evicted the blob of `bytes` zeros.
fn fill_until_evicted(user: &Member, disk: &SmallDisk, dir: &Path, bytes: usize) {
    let hash = BlobRef::of(&vec![0; bytes]).hash.to_string();
    let count_copies = format!("find '{}/blobs' -name '{hash}*' | wc -l", dir.display());
    assert_ne!(ok(user, &count_copies), "0");
    disk.fill();
    wait_until(
        "the blob is evicted",
        STARTUP_GRACE + OUTCOME_TIMEOUT,
        || {
            let copies = ok(user, &count_copies);
            if copies == "0" { Ok(()) } else { Err(copies) }
        },
    );
    disk.make_room();
    user.prints("status --json", "writable");
}

/// Runs a task that gets `bytes` zeros from a pipe and exits with `code`. Returns its id.
fn run_with_piped_input(user: &Member, bytes: usize, code: i32) -> String {
    let run = format!(
        "head -c {bytes} /dev/zero | mesh30k run builtin:toolbox --local --detach -- exit {code}"
    );
    let task = ok(user, &run);
    exits(user, code, &format!("mesh30k task wait {task}"), &[]);
    task
}

/// Returns the id of the task that holds the cores.
fn occupy_all_cores(user: &Member) -> String {
    let cores = std::thread::available_parallelism().unwrap();
    let id = ok(
        user,
        &format!("mesh30k run --detach --cpus {cores} --memory 64MiB -- sleep 600"),
    );
    wait_for_count(user, "running", 1);
    id
}

fn wait_for_output(user: &Member, script: &str, expected: &str) {
    wait_until(
        &format!("`{script}` prints {expected}"),
        OUTCOME_TIMEOUT,
        || {
            let output = ok(user, script);
            if output == expected {
                Ok(())
            } else {
                Err(output)
            }
        },
    );
}
