//! `status`, `doctor` and `status --watch` against a real node. `status --watch` and tables are tested in a real terminal, using tmux.

use std::path::PathBuf;
use std::process::Command;

use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::program::program;
use mesh30k_tests::wait::wait_until;

#[test]
fn status_and_doctor_explain_problems() {
    let home = tempfile::tempdir().unwrap();
    let mesh = TestMesh::start(2, 1, 24);
    let shell = Shell::of(home.path(), &mesh).with_wasi_programs();
    says(&shell, "doctor not-ready", "This node is ready.");
    work_and_pay(&shell, &mesh.node(2).api_url());
    a_vote(&shell);
    shell.run_ok("freeze --reason drill --duration 10m");
    says(&shell, "doctor no-work", "Everything is frozen: “drill”");
    says(&shell, "status", "$ mesh30k thaw --scope global --reason WHY");
    assert_eq!(shell.run(&["status", "--watch"]).code, Some(2), "a file is no terminal");
}

/// Waits until the command's output contains `words`. Asserts that the output fits 80 columns, except for commands
/// meant to be copied.
#[track_caller]
fn says(shell: &Shell, command: &str, words: &str) {
    let said = wait_until(&format!("`{words}` from `{command}`"), RETURN_MAX, || {
        let said = shell.run_ok(command);
        if unwrapped(&said).contains(words) { Ok(said) } else { Err(said) }
    });
    assert!(said.lines().all(|line| line.chars().count() <= 80 || line.contains("$ mesh30k")), "{said}");
}

/// A node's own tasks are free, so the task comes from the node at `customer`.
fn work_and_pay(shell: &Shell, customer: &str) {
    says(shell, "doctor no-work", "There is no demand");
    says(shell, "doctor no-work", "as active");
    says(shell, "doctor unpaid", "has completed no task");
    assert_eq!(shell.run(&["doctor", "no-work", "a&b c"]).code, Some(4));
    let task = shell.run_ok(&format!("run toolbox.wasm --remote --key alice --api {customer} --json -- true"));
    says(shell, "doctor unpaid", "Requesters have paid for 1 of");
    says(shell, "status", "FTNS for 1 task");
    let (_, escrow) = task.split_once(" in escrow ").unwrap();
    let shown = shell.run_ok(&format!("task escrow show {}", &escrow[..64]));
    assert!(shown.contains(" 1 of ") && shown.contains("opened by alice"), "{shown}");
    says(shell, &format!("doctor transaction {}", "5f".repeat(32)), "is not in this node's mempool or stored blocks");
}

fn a_vote(shell: &Shell) {
    shell.run_ok("wallet key add newcomer");
    shell.run_ok("gov propose parameters margin hold_margin_ms=40 --key alice");
    // The voting period is only five seconds here, so this vote may be too late if the machine stalls.
    let was_in_time = shell.run(&["gov", "vote", "1", "no", "--key", "alice"]).code == Some(0);
    says(
        shell,
        "doctor vote 1 --account alice",
        if was_in_time { "The vote was counted: no" } else { "before voting ended" },
    );
    shell.run_ok("wallet send 5 newcomer --key alice");
    assert_eq!(shell.run(&["gov", "vote", "1", "yes", "--key", "newcomer"]).code, Some(4));
    says(shell, "doctor vote 1 --account newcomer", "The account's last vote was rejected in block");
}

#[test]
fn watch_and_tables_work_in_a_terminal() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(2, 1, 24);
    let tmux = Tmux::start(home.path().join("tmux"), &mesh.node(1).api_url());
    let shell = Shell::of(home.path(), &mesh);
    says(&shell, "doctor not-ready", "This node is ready.");
    says(&shell, "doctor no-work", "as active");
    shell.run_ok("freeze --reason drill --duration 10m");
    tmux.press(&[
        r#"before=$(stty -g); "$M" status --watch; echo "code $?"; [ $(stty -g) = $before ] && echo sa""ne"#,
        "Enter",
    ]);
    tmux.shows("24 frozen");
    tmux.press(&["3"]);
    tmux.shows("cluster 0-0");
    tmux.run(&["resize-window", "-x", "30"]);
    tmux.shows("too small");
    tmux.run(&["resize-window", "-x", "70"]);
    mesh.kill(1);
    tmux.shows("No answer");
    mesh.restart(1);
    tmux.shows("node 1 of ");
    tmux.press(&["C-c"]);
    tmux.shows("code 0\nsane");
    tmux.press(&[r#"until "$M" mesh statistics; do sleep 1; done"#, "Enter"]);
    // The table is too wide, so its remaining columns are printed below it.
    tmux.shows("\n\n scope ");
}

/// An 80x24 tmux terminal running a shell, identified by its socket.
struct Tmux(PathBuf);

impl Tmux {
    fn start(socket: PathBuf, api: &str) -> Self {
        Command::new("tmux").arg("-V").output().expect("this test needs tmux");
        let tmux = Self(socket);
        let program = format!("M={}", program().display());
        let api = format!("MESH30K_API={api}");
        tmux.run(&["-f", "/dev/null", "new", "-d", "-x", "80", "-y", "24", "env", &program, &api, "sh"]);
        tmux
    }

    fn run(&self, words: &[&str]) -> String {
        let output = Command::new("tmux").arg("-uS").arg(&self.0).args(words).output().unwrap();
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    fn press(&self, keys: &[&str]) {
        self.run(&[&["send-keys"], keys].concat());
    }

    #[track_caller]
    fn shows(&self, words: &str) {
        wait_until(&format!("`{words}` on the screen"), RETURN_MAX, || {
            let screen = self.run(&["capture-pane", "-p"]);
            if screen.contains(words) { Ok(()) } else { Err(screen) }
        });
    }
}

impl Drop for Tmux {
    fn drop(&mut self) {
        self.run(&["kill-server"]);
    }
}
