//! Several operators freeze and thaw a network, each through their own node.

mod expiry;
mod gateway;
mod lost_answers;
mod timing;

use mesh30k_api::routes;
use mesh30k_api::transactions::HexBody;
use mesh30k_testnet::links::Links;
use mesh30k_tests::cli::{Shell, unwrapped};
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

/// Starts a mesh on which two of the keys `operator`, `alice` and `bob` must sign.
fn operators_mesh(nodes: usize, validators: usize, links: Links) -> TestMesh {
    TestMesh::start_with(nodes, validators, u32::try_from(nodes).unwrap(), |layout| {
        let more = ["alice", "bob"].map(|name| layout.unlock(name).unwrap().public());
        layout.genesis.operators.keys.extend(more);
        layout.genesis.operators.threshold = 2;
        layout.emulate_launched(links).unwrap();
    })
}

/// Runs a command, and checks its exit code and a part of its output.
#[track_caller]
fn assert_says(shell: &Shell, command: &str, code: i32, words: &str) {
    let answer = shell.run(&command.split(' ').collect::<Vec<_>>());
    let said = unwrapped(&format!("{}{}", answer.stdout, answer.stderr));
    assert!(
        answer.code == Some(code) && said.contains(words),
        "{command}: {answer:?}"
    );
}

#[track_caller]
fn wait_for(mesh: &TestMesh, orders: usize, freezes: usize) {
    for number in [1, 2] {
        wait_until("the nodes agree", OUTCOME_TIMEOUT, || {
            let open = mesh.api(number).call(routes::FREEZE_ORDERS).unwrap().orders;
            let frozen = mesh.status(number).unwrap().freezes;
            ((open.len(), frozen.len()) == (orders, freezes))
                .then_some(())
                .ok_or(format!("node {number}: {open:?}, {frozen:?}"))
        });
    }
}

#[test]
fn two_of_three_operators_freeze_a_running_and_a_halted_network() {
    let mut mesh = operators_mesh(4, 4, Links::Distant);
    let home = tempfile::tempdir().unwrap();
    let shells =
        [1, 2].map(|n| Shell::of(home.path(), &mesh).with("MESH30K_API", &mesh.node(n).api_url()));
    let says = |node: usize, command: &str, code, words: &str| {
        assert_says(&shells[node - 1], command, code, words);
    };

    says(1, "thaw --reason early", 4, "have not frozen");
    says(1, "freeze --reason leak --key carol", 4, "not an operator");

    // A repetition does not count, and another duration is another order.
    for _ in 0..2 {
        says(1, "freeze --reason leak", 7, "2 operators must sign");
    }
    wait_for(&mesh, 1, 0);
    let open = mesh.api(2).call(routes::FREEZE_ORDERS).unwrap().orders;
    let short = "freeze --reason short --duration 5m --key bob";
    says(2, short, 7, "Another order is open");
    says(2, "gov info operators", 0, "(leak): 1 more must sign");
    wait_for(&mesh, 2, 0);

    let agreed = "freeze --reason agreed --duration 24h --key alice";
    says(2, agreed, 0, "global frozen");
    wait_for(&mesh, 0, 1);
    says(2, "thaw --reason over --key bob", 7, "not in force yet");
    wait_for(&mesh, 1, 1);
    says(1, "thaw --reason over", 0, "global thawed");
    wait_for(&mesh, 0, 0);

    let body = HexBody {
        hex: open[0].hex.clone(),
    };
    let replayed = mesh.api(1).call(routes::SIGN_FREEZE_ORDER.with(&body));
    let refusal = replayed.unwrap_err().to_string();
    assert!(refusal.contains("already used"), "{refusal}");

    mesh.kill(3);
    mesh.kill(4);
    says(1, "freeze --reason again", 7, "2 operators must sign");
    wait_for(&mesh, 1, 0);
    says(
        2,
        "freeze --reason again --key bob",
        0,
        "not recorded it yet",
    );
    wait_for(&mesh, 0, 1);
}
