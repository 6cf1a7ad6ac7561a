//! Account commands against a small mesh: batch payments, stake, key rotation and proposals.

mod hosts;
mod keys;
mod payments;
mod proposals;
mod repeats;
mod stake;

use std::time::Duration;

use mesh30k_tests::cli::{CommandOutput, Shell};
use mesh30k_tests::mesh::TestMesh;
use serde_json::Value;

/// Timeout for a scheduled ledger action to take effect.
const DUE_MAX: Duration = Duration::from_secs(30);

/// Runs a command with `--json` and parses its output.
#[track_caller]
fn json(shell: &Shell, words: &[&str]) -> Value {
    let words: Vec<&str> = words.iter().copied().chain(["--json"]).collect();
    let answer = shell.run(&words);
    assert_eq!(answer.code, Some(0), "{words:?}: {answer:?}");
    serde_json::from_str(&answer.stdout).unwrap()
}

/// Runs a command and returns its human-readable output. Also prints the output for inspection.
#[track_caller]
fn shown(shell: &Shell, words: &[&str]) -> String {
    let answer = shell.run(words);
    assert_eq!(answer.code, Some(0), "{words:?}: {answer:?}");
    println!("$ mesh30k {}\n{}", words.join(" "), answer.stdout);
    answer.stdout
}

#[track_caller]
fn refused(answer: &CommandOutput, code: i32, part: &str) {
    let is_told = answer.code == Some(code) && answer.stderr.contains(part);
    assert!(is_told, "code {code} and `{part}` are wanted: {answer:?}");
    println!("{}", answer.stderr);
}

fn made(row: &Value) -> &str {
    row["created"][0]
        .as_str()
        .unwrap_or_else(|| panic!("nothing was made: {row}"))
}

/// Returns the free balance in uFTNS.
fn balance(shell: &Shell, account: &str) -> u64 {
    json(shell, &["wallet", "balance", account])["balance_uftns"]
        .as_u64()
        .unwrap()
}

#[test]
fn account_commands_work_end_to_end() {
    let home = tempfile::tempdir().unwrap();
    let mesh = TestMesh::start_for_voting(3, 3, 30);
    let shell = Shell::of(home.path(), &mesh);
    stake::starts_empty(&shell);
    let open = proposals::open(&shell);
    // Wait until all proposals are executed. Otherwise a deposit refund could change a balance
    // during the later checks.
    proposals::wait_executed(&shell, &open);
    payments::batch_is_atomic(&shell, home.path());
    stake::unbonding_is_delayed(&shell, &mesh);
    keys::rotation_keeps_account(&shell);
    keys::interrupted_rotation_resumes(&shell, &mesh);
    proposals::dismissed(&shell);
    stake::equivocation_is_slashed(&shell, &mesh, home.path());
}
