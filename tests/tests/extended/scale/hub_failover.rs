//! An ordinary node keeps its blocks and payments when the hub that it uses stops responding.

use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::{Pid, Signal, kill_process};

#[test]
fn payment_becomes_final_while_first_hub_is_suspended() {
    let mut mesh = TestMesh::start(5, 4, 10);
    let ordinary = 5;
    let hubs = |mesh: &TestMesh| {
        mesh.status(ordinary)
            .map(|status| status.hubs)
            .map_err(|error| error.to_string())
    };
    let first = wait_until(
        "the node is connected to several hubs",
        OUTCOME_TIMEOUT,
        || match hubs(&mesh)?[..] {
            [first, _, ..] => Ok(first),
            ref few => Err(format!("{few:?}")),
        },
    );
    mesh.pay(ordinary);

    // A suspended process keeps its connections open, so the node sees only silence.
    let hub = mesh.number_of(first);
    kill_process(
        Pid::from_raw(mesh.pid(hub).cast_signed()).unwrap(),
        Signal::STOP,
    )
    .unwrap();
    mesh.pay(ordinary);
    wait_until(
        "the node uses another hub",
        OUTCOME_TIMEOUT,
        || match hubs(&mesh)?.first() {
            Some(hub) if *hub != first => Ok(()),
            same => Err(format!("{same:?}")),
        },
    );
    mesh.pay(ordinary);
    mesh.kill(hub);
}
