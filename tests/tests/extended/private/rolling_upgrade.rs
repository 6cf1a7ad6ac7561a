//! A mesh under load is upgraded one member at a time, to the build that
//! `tests/upgrade/next-version.patch` describes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use mesh30k_home::store::Store;
use mesh30k_p2p::MAX_STRIKES;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::member::{Member, three_members};
use mesh30k_tests::program::program;
use mesh30k_tests::store::{snapshot, task_journal};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use parking_lot::Mutex;

const BUILD_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/upgrade/build-next-version.sh");
const OLD: &str = env!("CARGO_PKG_VERSION");
const NEW: &str = "0.2.0";
/// The redo log of the migration, in the data directory.
const DRAFT: &str = "migration-2.part";
/// A file that every store has.
const STORE_FILE: &str = "store/CURRENT";
const NEWER_DATA: &str = "has data format 2, but this program supports formats up to 1";
/// An agent that reads a path, and answers once that file exists. It also ends if the test's files
/// are deleted.
const GATE: &str = r#"read -r gate
touch "$gate.reached"
while [ ! -e "$gate" ] && [ -e "$gate.reached" ]; do sleep 0.1; done
printf passed"#;

struct Task {
    id: String,
    output: String,
}

impl Task {
    /// Submits `mesh30k run ARGUMENTS`, which must later print `output`.
    fn submit(shell: &Shell, arguments: &str, output: &str) -> Self {
        let id = shell
            .run_ok(&format!("run --detach {arguments}"))
            .trim()
            .to_owned();
        Self {
            id,
            output: output.to_owned(),
        }
    }

    fn wait(&self, shell: &Shell) {
        assert_eq!(shell.run_ok(&format!("task wait {}", self.id)), self.output);
    }

    fn journal(&self, store: &Store) -> String {
        task_journal(store, &self.id)
    }
}

/// A client that runs one task after another on the other members' machines. Any failure ends its
/// thread.
struct Client {
    finished: Arc<Mutex<Vec<Task>>>,
    must_stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Client {
    /// `label` makes the inputs new, because results are cached.
    fn start(member: &Member, binary: &Path, label: &str) -> Self {
        // A shell keeps its output in its directory, so this thread needs another one.
        let home = member.shell.home();
        let dir = home.join("client");
        fs::create_dir_all(&dir).unwrap();
        let shell = Shell::new(&dir)
            .with_program(binary)
            .with("XDG_DATA_HOME", home.join("data").to_str().unwrap());
        let prefix = format!("{}-{label}", member.name);
        let mut client = Self {
            finished: Arc::default(),
            must_stop: Arc::default(),
            thread: None,
        };
        let finished = Arc::clone(&client.finished);
        let must_stop = Arc::clone(&client.must_stop);
        client.thread = Some(thread::spawn(move || {
            for number in (0_u32..).take_while(|_| !must_stop.load(Ordering::Relaxed)) {
                let text = format!("{prefix}-{number}");
                let task = Task::submit(
                    &shell,
                    &format!("builtin:toolbox --remote --text {text} -- spin 100"),
                    &text,
                );
                task.wait(&shell);
                finished.lock().push(task);
            }
        }));
        client
    }

    fn count(&self) -> usize {
        assert!(
            !self.thread.as_ref().unwrap().is_finished(),
            "a task has failed"
        );
        self.finished.lock().len()
    }

    /// Waits for the current task, and returns all tasks.
    fn stop(mut self) -> Vec<Task> {
        self.must_stop.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().expect("no task fails");
        std::mem::take(&mut *self.finished.lock())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.must_stop.store(true, Ordering::Relaxed);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// Waits until each client has finished a task that it submitted after this call.
fn wait_for_progress(clients: &[Client]) {
    let before: Vec<usize> = clients.iter().map(Client::count).collect();
    wait_until("every client finishes tasks", OUTCOME_TIMEOUT, || {
        let now: Vec<usize> = clients.iter().map(Client::count).collect();
        let is_flowing = now
            .iter()
            .zip(&before)
            .all(|(now, before)| *now >= before + 2);
        if is_flowing {
            Ok(())
        } else {
            Err(format!("{now:?} after {before:?}"))
        }
    });
}

fn next_binary() -> PathBuf {
    if let Some(path) = std::env::var_os("MESH30K_NEXT") {
        return fs::canonicalize(path).expect("MESH30K_NEXT names a binary");
    }
    let built = Command::new(BUILD_SCRIPT)
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    assert!(built.status.success(), "{BUILD_SCRIPT} has failed");
    PathBuf::from(String::from_utf8(built.stdout).unwrap().trim())
}

/// Gives a member a gate agent and an API token, and returns the token.
fn equip(member: &Member) -> String {
    fs::write(member.shell.home().join("gate.sh"), GATE).unwrap();
    member.shell.run_ok(&format!(
        "agent attach gate-{} --save --no-trial -- sh gate.sh",
        member.name
    ));
    member
        .shell
        .run_ok("node token add editor --jobs")
        .trim()
        .to_owned()
}

/// Starts the tasks that span a member's upgrade. The first runs on `host`, and cannot end before
/// the file `gate` exists.
fn start_long_tasks(member: &Member, host: &Member, gate: &Path) -> [Task; 2] {
    let gated = Task::submit(
        &member.shell,
        &format!("gate-{} --text {}", host.name, gate.display()),
        "passed",
    );
    wait_until("the call reaches the gate", OUTCOME_TIMEOUT, || {
        fs::metadata(gate.with_extension("reached")).map_err(|error| error.to_string())
    });
    let lines: String = (0..4)
        .map(|line| format!("{}-{line}\n", member.name))
        .collect();
    fs::write(member.shell.home().join("lines"), &lines).unwrap();
    let split = "builtin:toolbox --remote --input lines --split lines --part-size 1 -- spin 300";
    [gated, Task::submit(&member.shell, split, &lines)]
}

#[track_caller]
fn assert_old_binary_refuses(member: &Member) {
    let refused = Shell::new(member.shell.home()).run(&["join"]);
    assert!(
        refused.code == Some(4) && unwrapped(&refused.stderr).contains(NEWER_DATA),
        "{refused:?}"
    );
}

/// Starts a stopped member with the new binary three times, and kills it at a later point of the
/// migration each time.
fn kill_during_migration(member: &Member, next: &Path, unfinished: &Task) {
    let kill_at = |name: &str| {
        let shell = Shell::new(member.shell.home())
            .with_program(next)
            .with("PAUSE_MIGRATION_AT", name);
        // Dropping the process sends SIGKILL.
        shell.start(&["join"]).wait_for("The migration has paused");
    };
    let store_file = member.dir().join(STORE_FILE);
    let original = unfinished.journal(&snapshot(&member.dir()));

    // The new files are written, but not committed, so the old binary may still use the directory.
    kill_at(&format!("{DRAFT}/obsolete"));
    assert_eq!(unfinished.journal(&snapshot(&member.dir())), original);
    Shell::new(member.shell.home()).run_ok("node identity");

    // The old store is being deleted, and the new one is not in its place yet.
    kill_at(STORE_FILE);
    assert!(!store_file.exists());
    assert_old_binary_refuses(member);

    // The new files are being moved.
    kill_at(STORE_FILE);
    assert!(store_file.exists() && member.dir().join(DRAFT).exists());
    assert_old_binary_refuses(member);
}

/// Checks that the migration has rewritten the token and the journals of `tasks`, and has lost none
/// of them.
fn check_data(member: &Member, token: &str, tasks: &[Task]) {
    let read = |name: &str| fs::read_to_string(member.dir().join(name)).unwrap();
    assert!(!member.dir().join(DRAFT).exists());
    assert!(read("attached/tokens.json").contains(r#""origin": "migrated""#));
    let guest = Shell::new(member.shell.home()).with("MESH30K_API_TOKEN", token);
    let command = format!(
        "--api http://127.0.0.1:{} run builtin:toolbox --text guest -- cat",
        member.api_port
    );
    assert_eq!(guest.run_ok(&command), "guest");

    let done = member.shell.run_ok("task list --state done --json");
    let store = snapshot(&member.dir());
    for task in tasks {
        assert!(
            task.journal(&store).starts_with(r#"[{"submitted":"#),
            "{}",
            task.id
        );
        assert!(done.contains(&task.id), "{} is not in {done}", task.id);
    }
    assert_eq!(
        member.shell.run_ok(&format!("task result {}", tasks[0].id)),
        tasks[0].output
    );
    // A repair must not hide a loss.
    let said = member.node.as_ref().unwrap().said();
    assert!(
        !said.contains("damaged") && !said.contains("Warning:"),
        "{said}"
    );
}

/// Checks what `status` says on the first and on the last member, after `upgraded` members.
fn check_status([ana, _, cleo]: &[Member; 3], upgraded: usize) {
    match upgraded {
        1 => {
            ana.prints(
                "status",
                &format!("versions: {NEW} here; {OLD} on ben, cleo"),
            );
            cleo.prints(
                "status",
                &format!("versions: {OLD} here; {OLD} on ben; {NEW} on ana"),
            );
        }
        2 => {
            ana.prints(
                "status",
                &format!("versions: {NEW} here; {OLD} on cleo; {NEW} on ben"),
            );
            cleo.prints(
                "status",
                &format!("versions: {OLD} here; {NEW} on ana, ben"),
            );
        }
        _ => {
            ana.prints("status", &format!("all connected nodes run version {NEW}"));
            cleo.prints("status", &format!("all connected nodes run version {NEW}"));
        }
    }
}

/// Checks that the first `upgraded` members answer the new request, and that the others refuse it
/// without a penalty.
fn check_new_request(members: &[Member; 3], upgraded: usize) {
    for (from, sender) in members[..upgraded].iter().enumerate() {
        for to in (0..members.len()).filter(|to| *to != from) {
            let line = format!(
                "greeting {}: {}",
                to + 1,
                if to < upgraded {
                    "answered"
                } else {
                    "unsupported"
                }
            );
            wait_until(
                &format!("{} prints `{line}`", sender.name),
                OUTCOME_TIMEOUT,
                || {
                    let said = sender.node.as_ref().unwrap().said();
                    if said.matches(&line).count() > MAX_STRIKES as usize {
                        Ok(())
                    } else {
                        Err(said)
                    }
                },
            );
        }
    }
    for member in members {
        let metrics = member.api().text("/metrics").unwrap();
        for zero in [
            "mesh30k_p2p_misbehaviour_total 0",
            "mesh30k_p2p_peers_refused_total 0",
        ] {
            assert!(
                metrics.lines().any(|line| line == zero),
                "{} lacks `{zero}`:\n{metrics}",
                member.name
            );
        }
    }
}

#[test]
fn patch_of_the_next_version_applies() {
    let checked = Command::new(BUILD_SCRIPT).arg("--check").output().unwrap();
    let problem = String::from_utf8_lossy(&checked.stderr);
    assert!(
        checked.status.success(),
        "update tests/upgrade/next-version.patch:\n{problem}"
    );
}

#[test]
#[ignore = "needs a second build: make soak"]
fn mesh_under_load_is_upgraded_one_member_at_a_time() {
    let next = next_binary();
    let mut members = three_members();
    let tokens = members.each_ref().map(equip);
    let mut clients: Vec<Client> = members
        .iter()
        .map(|member| Client::start(member, &program(), "old"))
        .collect();
    wait_for_progress(&clients);

    for (index, token) in tokens.iter().enumerate() {
        // A stopped node accepts no task, so its client stops too. The long tasks take over.
        let mut tasks = clients.remove(index).stop();
        let gate = members[index].shell.home().join("gate");
        let long_tasks = start_long_tasks(&members[index], &members[(index + 1) % 3], &gate);
        let member = &mut members[index];
        let stopped = member.node.take().unwrap().interrupt();
        assert_eq!(stopped.code, Some(0), "{stopped:?}");
        kill_during_migration(member, &next, &long_tasks[0]);
        wait_for_progress(&clients);

        member.shell = Shell::new(member.shell.home()).with_program(&next);
        member.resume();
        member.wait_ready();
        clients.insert(index, Client::start(member, &next, "new"));
        fs::write(&gate, "").unwrap();
        for task in &long_tasks {
            task.wait(&member.shell);
        }
        tasks.extend(long_tasks);
        check_data(member, token, &tasks);

        for member in &members {
            member.wait_validators(3);
        }
        check_status(&members, index + 1);
        check_new_request(&members, index + 1);
        wait_for_progress(&clients);
    }

    for (member, client) in members.iter().zip(clients) {
        client.stop();
        for state in ["failed", "damaged", "cancelled"] {
            assert_eq!(
                member
                    .shell
                    .run_ok(&format!("task list --state {state} --json"))
                    .trim(),
                "[]"
            );
        }
    }
    // The ledger accepts a transaction.
    members[0].invite("");
    members[0].node.take().unwrap().interrupt();
    assert_old_binary_refuses(&members[0]);
}
