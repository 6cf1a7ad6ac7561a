//! The time from the second operator's command until every node has stopped.

use std::time::Duration;

use mesh30k_api::routes;
use mesh30k_testnet::links::Links;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::speed::assert_within;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_closely, wait_until};

use super::{assert_says, operators_mesh};

const FREEZE_MAX: Duration = Duration::from_secs(2);
/// The nodes that keep running: one of the three validators, and three observers.
const SURVIVORS: [u32; 4] = [1, 4, 5, 6];

/// Runs `command` as two operators on different nodes. Returns the time from the start of the
/// second command until every node has that many freezes.
fn order(mesh: &TestMesh, shells: &[Shell; 2], command: &str, freezes: usize) -> Duration {
    assert_says(
        &shells[0],
        &format!("{command} --reason drill"),
        7,
        "not in force yet",
    );
    wait_until("the order reaches node 5", OUTCOME_TIMEOUT, || {
        let open = mesh.api(5).call(routes::FREEZE_ORDERS).unwrap().orders;
        (open.len() == 1).then_some(()).ok_or(format!("{open:?}"))
    });

    let begin = Stopwatch::start();
    let second = shells[1].start(&[command, "--reason", "drill", "--key", "bob"]);
    for number in SURVIVORS {
        wait_closely("every node obeys", OUTCOME_TIMEOUT, || {
            let found = mesh.api(number).call(routes::FREEZES).unwrap();
            let has_obeyed = found.len() == freezes;
            has_obeyed
                .then_some(())
                .ok_or(format!("node {number}: {found:?}"))
        });
    }
    let took = begin.elapsed();
    eprintln!("{command}: every node obeyed after {took:.0?}");

    let answer = second.ended();
    assert!(
        answer.code == Some(0) && answer.stdout.contains("not recorded it yet"),
        "{answer:?}"
    );
    took
}

#[test]
#[ignore = "has a bound on speed: make soak"]
fn two_operators_stop_a_halted_distant_network_in_time() {
    let mut mesh = operators_mesh(6, 3, Links::Distant);
    let home = tempfile::tempdir().unwrap();
    let shells = [4, 5].map(|number| Shell::at(home.path(), &mesh, number));
    mesh.kill(2);
    mesh.kill(3);

    for _ in 0..3 {
        assert_within("a freeze by two operators", FREEZE_MAX, || {
            let took = order(&mesh, &shells, "freeze", 1);
            order(&mesh, &shells, "thaw", 0);
            took
        });
    }
}
