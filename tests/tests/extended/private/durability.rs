//! What a member has acknowledged is on its disk and in its backups.

use std::fs;
use std::process::Command;

use mesh30k_tests::cli::Shell;
use mesh30k_tests::member::{MESH, Member};

/// A library that appends the path of each synced file to `$SYNC_LOG`.
const SYNC_LOGGER: &str = r#"
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fsync(int fd) {
    char link[64], path[4096];
    snprintf(link, sizeof link, "/dev/fd/%d", fd);
    ssize_t length = readlink(link, path, sizeof path - 1);
    const char *name = getenv("SYNC_LOG");
    if (length > 0 && name) {
        int log = open(name, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
        path[length] = '\n';
        if (write(log, path, length + 1) < 0) perror(name);
        close(log);
    }
    return syscall(SYS_fsync, fd);
}
"#;

/// Returns how often the node has synced a blob with this content.
fn syncs(member: &Member, content: &[u8]) -> usize {
    let log = fs::read_to_string(member.shell.home().join("syncs")).unwrap();
    let blobs = log.lines().filter(|path| path.contains("/blobs/"));
    blobs
        .filter(|path| fs::read(path).is_ok_and(|bytes| bytes == content))
        .count()
}

#[test]
fn task_and_retry_are_acknowledged_after_their_inputs_are_synced() {
    let mut ana = Member::new("ana");
    let home = ana.shell.home().to_owned();
    fs::write(home.join("logger.c"), SYNC_LOGGER).unwrap();
    let compiled = Command::new("cc")
        .args(["-shared", "-fPIC", "-o", "logger.so", "logger.c"])
        .current_dir(&home)
        .status();
    assert!(compiled.unwrap().success());
    ana.shell = Shell::new(&home)
        .with("LD_PRELOAD", home.join("logger.so").to_str().unwrap())
        .with("SYNC_LOG", home.join("syncs").to_str().unwrap());
    ana.start("init", MESH);
    ana.wait_ready();
    let module = fs::read(home.join("toolbox.wasm")).unwrap();

    let [task, _] = ["first", "second"].map(|text| {
        ana.shell.run_ok(&format!(
            "run toolbox.wasm --detach --text {text} -- exit 3"
        ))
    });
    assert_eq!(
        [
            syncs(&ana, b"first"),
            syncs(&ana, b"second"),
            syncs(&ana, &module)
        ],
        [1, 1, 1]
    );

    // After a restart, the node does not know whether an input was uploaded again since the
    // submission.
    let waited = ana.shell.run(&["task", "wait", task.trim()]);
    assert_ne!(waited.code, Some(0), "{waited:?}");
    ana.node.take().unwrap().interrupt();
    ana.resume();
    ana.prints("task list --json", task.trim());
    ana.shell
        .run_ok(&format!("task retry --failed --detach {}", task.trim()));
    assert_eq!(syncs(&ana, b"first"), 2);
}

#[test]
fn backup_has_the_checkpoints_that_a_restored_node_has_yet_to_adopt() {
    let mut ana = Member::init("ana");
    ana.shell
        .run_ok("agent attach numbers --save --no-trial -- seq 5");
    ana.shell.run_ok("run numbers --text x");
    ana.node.take().unwrap().interrupt();
    // Arrange the files as a restore does, and add the replica of another node's agent.
    let dir = ana.dir();
    let held = dir.join("checkpoints/held");
    let agent = dir
        .join("checkpoints/own")
        .read_dir()
        .unwrap()
        .next()
        .unwrap()
        .unwrap();
    let checkpoint = fs::read(agent.path()).unwrap();
    fs::create_dir_all(&held).unwrap();
    fs::rename(agent.path(), held.join(agent.file_name())).unwrap();
    fs::remove_file(dir.join(format!(
        "spare.d/checkpoints+own+{}",
        agent.file_name().to_str().unwrap()
    )))
    .unwrap();
    fs::write(held.join("999999"), "foreign").unwrap();

    ana.shell.run_ok("node backup --out ana.backup");
    fs::rename(ana.shell.home().join("data"), ana.shell.home().join("lost")).unwrap();
    ana.shell
        .run_ok("node restore ana.backup --only-member --keep all");
    assert_eq!(fs::read(held.join(agent.file_name())).unwrap(), checkpoint);
    assert!(!held.join("999999").exists());
}

#[test]
#[ignore = "is slow: make soak"]
fn detached_agent_keeps_its_id_while_its_checkpoint_awaits_the_restore() {
    let mut ana = Member::init("ana");
    ana.shell.run_ok("agent attach notes --manual");
    ana.shell.run_ok("agent attach other --manual");
    ana.shell.run_ok("agent detach notes");
    ana.shell.run_ok("node backup --out ana.backup");
    ana.node.take().unwrap().interrupt();
    fs::rename(ana.shell.home().join("data"), ana.shell.home().join("lost")).unwrap();
    // Without --only-member, the node stays fenced. It then neither adopts a checkpoint nor
    // registers a new id.
    ana.shell
        .run_ok("node restore ana.backup --keep agent:other");
    ana.resume();
    ana.prints("agent list", "other");
    ana.shell.run_ok("agent attach notes --manual");
}
