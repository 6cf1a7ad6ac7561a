//! Declarations and attestations that must be refused, climate awards and emergencies. The nodes
//! are the reviewers and the oracles.

use mesh30k_terminal::grouped;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use serde_json::Value;

fn node_key(mesh: &TestMesh, number: u32) -> String {
    mesh.node(number)
        .data_dir
        .join("keys/account.key")
        .to_str()
        .unwrap()
        .to_owned()
}

pub(super) fn invalid_requests_are_refused(shell: &Shell, mesh: &TestMesh) {
    let reviewer = node_key(mesh, 1);
    let host = node_key(mesh, 2);
    shell.run_ok(&format!("market carbon declare zone DE --key {host}"));
    for (code, command, reason) in [
        (
            2,
            "market carbon report --by colour".to_owned(),
            "possible values",
        ),
        (
            1,
            "market carbon report --task nothing".to_owned(),
            "no paid part belongs to task",
        ),
        (
            2,
            "market carbon declare renewable 70 --key alice".to_owned(),
            "such as 70%",
        ),
        (
            2,
            "market carbon declare hardware 0.5g --lifetime 9h --key alice".to_owned(),
            "whole grams",
        ),
        (
            4,
            "market carbon declare hardware 350kg --lifetime 4y --key alice".to_owned(),
            "node",
        ),
        (
            4,
            "gov carbon attest node:2 zone DE --key alice".to_owned(),
            "does not hold the reviewer role",
        ),
        (
            4,
            format!("gov carbon attest node:2 zone FR --key {reviewer}"),
            "zone FR",
        ),
        (
            4,
            format!("gov carbon attest node:2 zone DE --key {host}"),
            "own",
        ),
        (
            4,
            "market carbon retire 2.5g --key alice".to_owned(),
            "credits",
        ),
    ] {
        let answer = shell.run(&command.split(' ').collect::<Vec<_>>());
        assert!(
            answer.code == Some(code) && answer.stderr.contains(reason),
            "{command}: {answer:?}"
        );
    }
    // One reviewer is not a majority.
    shell.run_ok(&format!(
        "gov carbon attest node:2 zone DE --key {reviewer}"
    ));
    let shown = shell.run_ok("market carbon show node:2");
    assert!(
        shown.contains("grid zone DE: 1 of 2 attestations") && shown.contains("earns no credits"),
        "{shown}"
    );
}

/// `market carbon report` fails unless the pool's balance matches its inflow and outflow.
pub(super) fn climate_award_keeps_pool_reconciled(shell: &Shell, mesh: &TestMesh) {
    let propose = format!(
        "gov award propose bob 5 --kind climate --evidence grant.txt --key {} --json",
        node_key(mesh, 1)
    );
    let proposed: Value = serde_json::from_str(&shell.run_ok(&propose)).unwrap();
    for number in [2, 3] {
        let award = proposed["created"][0].as_str().unwrap();
        let key = node_key(mesh, number);
        shell.run_ok(&format!("gov award endorse {award} --key {key}"));
    }
    let report = shell.run_ok("market carbon report");
    assert!(
        report.contains(&format!("- {} (climate awards) =", grouped(5_000_000))),
        "{report}"
    );
}

pub(super) fn emergency_replaces_attestation(shell: &Shell, mesh: &TestMesh) {
    let counts = |account: &str| {
        shell
            .run_ok(&format!("market carbon show {account}"))
            .contains("disaster-response raises")
    };
    assert!(!counts("bob"));
    for number in [1, 2, 3] {
        shell.run_ok(&format!(
            "gov carbon signal BD flood --duration 48h --key {}",
            node_key(mesh, number)
        ));
    }
    assert!(counts("bob") && !counts("alice"));
}
