//! `status` and `doctor` explain the problems of a real node.

use mesh30k_tests::audit::Audit;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;

#[test]
fn status_and_doctor_explain_problems() {
    let home = tempfile::tempdir().unwrap();
    let mesh = TestMesh::start(2, 1, 24);
    let shell = Shell::of(home.path(), &mesh).with_wasi_programs();
    says(&shell, "doctor not-ready", "This node is ready.");
    work_and_pay(&shell, &mesh);
    a_vote(&shell);
    shell.run_ok("freeze --reason drill --duration 10m");
    says(&shell, "doctor no-work", "Everything is frozen: “drill”");
    says(
        &shell,
        "status",
        "$ mesh30k thaw --scope global --reason WHY",
    );
    let doctor = shell.run(&["doctor"]).stdout;
    assert!(doctor.contains("The node's status: Frozen"), "{doctor}");
    let metrics = mesh.api(1).text("/metrics").unwrap();
    assert!(metrics.contains("\nmesh30k_health_level 3\n"), "{metrics}");
    assert_eq!(
        shell.run(&["status", "--watch"]).code,
        Some(2),
        "a file is no terminal"
    );
}

/// Waits until the command's output contains `words`. Asserts that the output fits 80 columns,
/// except for commands meant to be copied.
#[track_caller]
fn says(shell: &Shell, command: &str, words: &str) {
    let said = shell.wait_for_output(command, words);
    assert!(
        said.lines()
            .all(|line| line.chars().count() <= 80 || line.contains("$ mesh30k")),
        "{said}"
    );
}

/// A node's own tasks are free, so the task comes from node 2.
fn work_and_pay(shell: &Shell, mesh: &TestMesh) {
    says(shell, "doctor no-work", "There is no demand");
    says(shell, "doctor no-work", "as active");
    says(shell, "doctor unpaid", "has completed no task");
    assert_eq!(shell.run(&["doctor", "no-work", "a&b c"]).code, Some(4));
    let audit = Audit::begin(mesh, 2, "alice");
    let customer = mesh.node(2).api_url();
    shell.run_ok(&format!(
        "run toolbox.wasm --remote --key alice --api {customer} -- true"
    ));
    let (escrow, _) = audit.finish().escrows[0];
    says(shell, "doctor unpaid", "has completed 1 part");
    says(shell, "status", "FTNS for 1 task");
    let shown = shell.run_ok(&format!("task escrow show {escrow}"));
    assert!(
        shown.contains(" 1 of ") && shown.contains("opened by alice"),
        "{shown}"
    );
    says(
        shell,
        &format!("doctor transaction {}", "5f".repeat(32)),
        "is not in this node's mempool or stored blocks",
    );
}

fn a_vote(shell: &Shell) {
    shell.run_ok("wallet key add newcomer");
    shell.run_ok("gov propose parameters margin hold_margin_ms=40 --key alice");
    // The voting period is only five seconds here, so this vote may be too late if the machine
    // stalls.
    let was_in_time = shell
        .run(&["gov", "vote", "1", "no", "--key", "alice"])
        .code
        == Some(0);
    says(
        shell,
        "doctor vote 1 --account alice",
        if was_in_time {
            "The vote was counted: no"
        } else {
            "before voting ended"
        },
    );
    shell.run_ok("wallet send 5 newcomer --key alice");
    assert_eq!(
        shell
            .run(&["gov", "vote", "1", "yes", "--key", "newcomer"])
            .code,
        Some(4)
    );
    says(
        shell,
        "doctor vote 1 --account newcomer",
        "The account's last vote was rejected in block",
    );
}
