//! Kills the leader under load, and later all nodes at once.

use std::time::Duration;

use mesh30k_ledger::types::{Height, NodeId};
use mesh30k_tests::chain::block;
use mesh30k_tests::history::Acknowledged;
use mesh30k_tests::load::Load;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_closely};

/// The only node that is not a validator.
const OBSERVER: u32 = 5;
/// The time allowed for leader failover.
const NEW_BLOCK_MAX: Duration = Duration::from_secs(5);
/// The timeout for a batch of payments, generous enough for a busy machine.
const PAYMENTS_MAX: Duration = Duration::from_secs(60);

#[test]
fn acknowledged_payments_survive_leader_and_mesh_kill() {
    let mut mesh = TestMesh::start_distant(5, 4, 60);
    let load = start_load(&mesh);
    fail_over(&mut mesh, &load);

    // Kill all nodes, so that only what is on disk survives.
    for number in mesh.numbers() {
        mesh.kill(number);
    }
    load.nodes_died();
    for number in mesh.numbers() {
        mesh.restart(number);
    }
    let history = load.finish();

    let chain = mesh.wait_same_chain();
    assert!(
        history.count(Acknowledged::Ordered) >= 120,
        "{} payments were ordered",
        history.count(Acknowledged::Ordered)
    );
    for number in mesh.numbers() {
        let violations = history.violations(&chain, &mesh.balances(number, &["alice", "bob"]));
        assert!(
            violations.is_empty(),
            "on node {number}: {} violations:\n{}",
            violations.len(),
            violations.join("\n")
        );
    }
    mesh.pay(OBSERVER);
}

fn start_load(mesh: &TestMesh) -> Load {
    let leader = mesh.leader();
    let survivors = mesh.others(leader);
    // Alice uses the leader and must fail over. Bob's node keeps running until all nodes are
    // killed.
    let alices: Vec<u32> = [&[leader], &survivors[..]].concat();
    let bobs: Vec<u32> = [&[OBSERVER], &survivors[..]].concat();
    let load = Load::start(vec![
        mesh.client("alice", "bob", &alices),
        mesh.client("bob", "alice", &bobs),
    ]);
    load.wait_for_more(40, PAYMENTS_MAX);
    load
}

/// Kills and restarts the leader. Returns the time until a block of the next leader was final.
fn fail_over(mesh: &mut TestMesh, load: &Load) -> Duration {
    let leader = mesh.leader();
    let survivors = mesh.others(leader);
    mesh.kill(leader);
    let killed = Stopwatch::start();
    let before = survivors
        .iter()
        .map(|number| mesh.height(*number))
        .max()
        .unwrap();
    wait_for_block_of_another(mesh, &survivors, before, NodeId(u64::from(leader)));
    let outage = killed.elapsed();
    load.wait_for_more(40, PAYMENTS_MAX);

    mesh.restart(leader);
    mesh.wait_caught_up(leader, survivors[0]);
    load.wait_for_more(40, PAYMENTS_MAX);
    outage
}

/// Waits for a final block above `before` from a new proposer. Blocks from the killed leader do not
/// count, because they were already in flight.
fn wait_for_block_of_another(mesh: &TestMesh, nodes: &[u32], before: Height, killed_node: NodeId) {
    wait_closely("a final block of a new leader", OUTCOME_TIMEOUT, || {
        let mut tip = before;
        let mut is_new = false;
        for number in nodes {
            let height = mesh
                .status(*number)
                .map_err(|error| error.to_string())?
                .final_height;
            for height in (before.0 + 1..=height.0).map(Height) {
                let row = block(&mesh.api(*number), height).map_err(|error| error.to_string())?;
                is_new |= row.proposer != killed_node;
            }
            tip = tip.max(height);
        }
        if is_new {
            Ok(())
        } else {
            Err(format!(
                "block {tip} is the last, {before} was when it was killed"
            ))
        }
    });
}

mod timing {
    use mesh30k_tests::speed::assert_within;

    use super::*;

    #[test]
    #[ignore = "has a bound on speed: make soak"]
    fn leader_fails_over_in_time() {
        let mut mesh = TestMesh::start(5, 4, 60);
        let load = start_load(&mesh);
        assert_within("leader failover", NEW_BLOCK_MAX, || {
            fail_over(&mut mesh, &load)
        });
        drop(load.finish());
    }
}
