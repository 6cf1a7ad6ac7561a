//! Validator-set changes on a running ledger: one node is voted in and another is voted out.
//! Killing a genesis validator shows that the new validator's votes count.

use std::path::Path;
use std::time::Duration;

use mesh30k_ledger::parameters::Parameter;
use mesh30k_testnet::links::Links;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::mesh::{RETURN_MAX, TestMesh};
use mesh30k_tests::wait::wait_until;
use serde_json::Value;

/// The node that becomes a validator. Nodes 1 to 4 are the genesis validators.
const NEW_VALIDATOR: u32 = 5;

#[test]
#[ignore = "is slow: make soak"]
fn new_validator_replaces_killed_founder() {
    let mut mesh = TestMesh::start_for_voting(5, 4, 8);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    let newcomer = approve(&mesh, &shell, "validator");
    wait_is_validator(&mesh, NEW_VALIDATOR, true);
    mesh.pay(NEW_VALIDATOR);

    // The quorum is four of five. Without the new validator only three would be left.
    mesh.kill(2);
    mesh.pay(3);
    mesh.restart(2);
    mesh.wait_caught_up(2, 3);

    decide(&shell, &["gov", "propose", "remove-validator", "1"]);
    wait_is_validator(&mesh, 1, false);
    let set = json(&shell, &["gov", "info", "validators"]);
    let nodes: Vec<_> = set["validators"]
        .as_array()
        .unwrap()
        .iter()
        .map(|seat| seat["node"].clone())
        .collect();
    assert_eq!(
        (&set["epoch"], &set["quorum"], nodes.len()),
        (&2.into(), &3.into(), 4),
        "{set}"
    );
    receipt_holds(&mesh, &shell, home.path());
    assert!(
        !nodes.contains(&1.into())
            && shell
                .run(&["gov", "info", "validators"])
                .stdout
                .contains(&newcomer),
        "{set}"
    );
    // The former validator still forwards the transactions that it receives.
    mesh.pay(1);
    mesh.kill(1);
    mesh.pay(NEW_VALIDATOR);
    mesh.restart(1);
    mesh.wait_caught_up(1, NEW_VALIDATOR);
    assert!(!is_validator(&mesh, 1), "it regained its seat");

    // The new validator is not in the genesis, but it must still resume its role after a restart.
    mesh.kill(NEW_VALIDATOR);
    mesh.pay(3);
    mesh.restart(NEW_VALIDATOR);
    mesh.wait_caught_up(NEW_VALIDATOR, 3);
    assert!(is_validator(&mesh, NEW_VALIDATOR));
    let _ = mesh.wait_same_chain();
}

#[test]
#[ignore = "waits nine minutes for a validator to count as dead: make soak"]
fn standby_takes_the_seat_of_a_killed_validator_within_ten_minutes() {
    let mut mesh = TestMesh::start_with(5, 3, 8, |layout| {
        layout.emulate_launched(Links::Distant).unwrap();
        layout.genesis.parameters.set(Parameter::VotingMs, 10_000);
        layout.use_defaults(&[Parameter::ValidatorBond]).unwrap();
    });
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    approve(&mesh, &shell, "standby");
    wait_until("the node stands by", RETURN_MAX, || {
        let shown = unwrapped(&shell.run_ok("gov info validators"));
        shown.contains("stands by").then_some(()).ok_or(shown)
    });

    mesh.kill(2);
    wait_until("the standby has the seat", Duration::from_secs(600), || {
        is_validator(&mesh, NEW_VALIDATOR)
            .then_some(())
            .ok_or("not yet".to_owned())
    });

    // Without the standby's votes, one of three would be left.
    mesh.pay(NEW_VALIDATOR);
    mesh.kill(3);
    mesh.pay(1);
    mesh.restart(3);
    mesh.restart(2);
    mesh.wait_caught_up(2, 1);
    assert!(!is_validator(&mesh, 2), "it regained its seat");
    let _ = mesh.wait_same_chain();
}

/// Bonds the stake of the new node, and approves it as a `role` by vote. Returns its id.
fn approve(mesh: &TestMesh, shell: &Shell, role: &str) -> String {
    assert!(!is_validator(mesh, NEW_VALIDATOR));
    let config = mesh.node(NEW_VALIDATOR).config.display().to_string();
    let identity = json(shell, &["node", "identity", "--config", &config]);
    let newcomer = mesh
        .status(NEW_VALIDATOR)
        .unwrap()
        .node
        .unwrap()
        .to_string();
    let seat = [
        "gov",
        "propose",
        role,
        &newcomer,
        identity["validator_key"].as_str().unwrap(),
    ];
    let unbonded = shell.run(&[&seat[..], &["--key", "alice"]].concat());
    let is_explained = unbonded
        .stderr
        .contains("insufficient validator stake: 100.000000 FTNS required");
    assert!(unbonded.code == Some(4) && is_explained, "{unbonded:?}");
    let account_key = mesh
        .node(NEW_VALIDATOR)
        .data_dir
        .join("keys/account.key")
        .display()
        .to_string();
    json(
        shell,
        &[
            "wallet",
            "send",
            "150",
            identity["account"].as_str().unwrap(),
            "--key",
            "alice",
        ],
    );
    json(
        shell,
        &[
            "wallet",
            "stake",
            "add",
            "100",
            "--role",
            "validator",
            "--key",
            &account_key,
        ],
    );
    wait_until("the node qualifies for a seat", RETURN_MAX, || {
        let trial = shell.run(&[&seat[..], &["--key", "alice", "--dry-run"]].concat());
        if trial.code == Some(0) {
            Ok(())
        } else {
            Err(trial.stderr)
        }
    });
    decide(shell, &seat);
    newcomer
}

/// Proposes a change as Alice and votes yes with most of the voting power.
pub(crate) fn decide(shell: &Shell, change: &[&str]) {
    let opened = json(shell, &[change, &["--key", "alice"]].concat());
    let proposal = opened["created"][0].as_str().unwrap();
    for name in ["alice", "bob", "operator"] {
        json(shell, &["gov", "vote", proposal, "yes", "--key", name]);
    }
}

#[track_caller]
fn json(shell: &Shell, words: &[&str]) -> Value {
    let answer = shell.run(&[words, &["--json"]].concat());
    assert_eq!(answer.code, Some(0), "{words:?}: {answer:?}");
    serde_json::from_str(&answer.stdout).unwrap()
}

/// Checks that a receipt verifies with only the genesis as the trust anchor, even after two
/// validator-set changes.
fn receipt_holds(mesh: &TestMesh, shell: &Shell, home: &Path) {
    let paid = json(shell, &["wallet", "send", "1", "bob", "--key", "alice"]);
    let receipt = shell.run(&["wallet", "receipt", paid["id"].as_str().unwrap()]);
    std::fs::write(home.join("receipt.json"), receipt.stdout).unwrap();
    let genesis = mesh.layout().genesis_file().display().to_string();
    let verified = shell.run(&["wallet", "verify", "receipt.json", "--genesis", &genesis]);
    assert_eq!(verified.code, Some(0), "{verified:?}");
    assert!(
        verified
            .stdout
            .contains("validators changed 2 times since the genesis"),
        "{verified:?}"
    );
}

fn is_validator(mesh: &TestMesh, number: u32) -> bool {
    mesh.status(number).unwrap().role == "validator"
}

#[track_caller]
fn wait_is_validator(mesh: &TestMesh, number: u32, wanted: bool) {
    wait_until(
        &format!("node {number} is a validator: {wanted}"),
        RETURN_MAX,
        || {
            let found = mesh.status(number).map_err(|error| error.to_string())?.role;
            if (found == "validator") == wanted {
                Ok(())
            } else {
                Err(found)
            }
        },
    );
}
