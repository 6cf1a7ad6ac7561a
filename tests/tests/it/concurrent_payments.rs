//! Many commands that use one key at the same time.

use std::collections::BTreeSet;

use mesh30k_api::transactions::TransactionRow;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

const COMMANDS: u32 = 50;

#[test]
fn identical_payments_through_two_nodes_are_each_paid_once() {
    let home = tempfile::tempdir().unwrap();
    let mesh = TestMesh::start(2, 1, 4);
    let shell = Shell::of(home.path(), &mesh);
    let bob = mesh.account("bob");
    let balance = || mesh.api(1).account(&bob).unwrap().balance_uftns.0;
    let before = balance();
    let send = |number: u32| {
        let api = mesh.node(number % 2 + 1).api_url();
        let command =
            format!("exec mesh30k wallet send 0.000001 {bob} --key alice --json --api {api}");
        shell.paste(&format!("send-{number}"), &command)
    };
    let mut ids = BTreeSet::new();
    for running in Vec::from_iter((0..COMMANDS).map(send)) {
        let answer = running.ended();
        assert_eq!(answer.code, Some(0), "{answer:?}");
        ids.insert(
            serde_json::from_str::<TransactionRow>(&answer.stdout)
                .unwrap()
                .id,
        );
    }
    assert_eq!(ids.len(), COMMANDS as usize);
    wait_until(
        "bob has every payment, and no more",
        OUTCOME_TIMEOUT,
        || match balance() - before {
            paid if paid == u64::from(COMMANDS) => Ok(()),
            paid => Err(paid.to_string()),
        },
    );
}
