//! Injects a panic into each task of a running node in turn. The log must name the task, the task
//! or the process must restart, and the mesh must complete a cascade again.

use std::collections::BTreeMap;
use std::time::Duration;

use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::events::{EventRequest, run};
use mesh30k_runtime::supervise::EXIT_CRITICAL_FAILURE;
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_closely, wait_until};

/// The time allowed for the mesh to complete a cascade after the task or process restarts.
const BACK_MAX: Duration = Duration::from_secs(10);

#[test]
#[ignore = "is slow: make soak"]
fn task_panic_is_logged_and_mesh_recovers() {
    let mut mesh = TestMesh::start(5, 4, 20);
    for (task, number) in targets(&mesh) {
        panics(&mut mesh, &task, number);
    }
    mesh.wait_same_chain();
}

/// Returns each task's name, with one of the nodes that run it.
fn targets(mesh: &TestMesh) -> Vec<(String, u32)> {
    let mut holders: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for number in mesh.numbers() {
        for task in mesh
            .api(number)
            .get::<Vec<String>>("/v1/harness/tasks")
            .unwrap()
        {
            holders.entry(task).or_default().push(number);
        }
    }
    assert!(holders.len() > 20, "{holders:?}");
    holders
        .into_iter()
        .enumerate()
        .map(|(turn, (task, nodes))| (task, nodes[turn % nodes.len()]))
        .collect()
}

/// Injects a panic. Returns the time from the restart until the mesh has completed a cascade.
fn panics(mesh: &mut TestMesh, task: &str, number: u32) -> Duration {
    let earlier = mesh.log(number).len();
    // The response may be lost if the process exits.
    let _ = mesh
        .api(number)
        .post::<_, ()>(&format!("/v1/harness/tasks/{task}/panic"), &());
    let sentence = format!("panicked: injected panic in {task}");
    wait_until(
        &format!("node {number} names the panic"),
        OUTCOME_TIMEOUT,
        || {
            if mesh.log(number)[earlier..].contains(&sentence) {
                Ok(())
            } else {
                Err(format!("no `{sentence}`"))
            }
        },
    );
    let goes_on = format!("restarting task task=\"{task}\"");
    let ended = wait_until(
        &format!("{task} or node {number} ends"),
        OUTCOME_TIMEOUT,
        || match mesh.ended(number) {
            Some(status) => Ok(Some(status)),
            None if mesh.log(number)[earlier..].contains(&goes_on) => Ok(None),
            None => Err("the task has not restarted and the process has not exited".to_owned()),
        },
    );
    if let Some(status) = ended {
        assert_eq!(
            status.code(),
            Some(EXIT_CRITICAL_FAILURE),
            "{task}: {status}"
        );
        mesh.restart(number);
    }
    let again = Stopwatch::start();
    wait_closely(
        &format!("the demo after a panic in {task} of node {number}"),
        OUTCOME_TIMEOUT,
        || {
            let operator = mesh
                .status(number)
                .map(|_| mesh.wallet(OPERATOR, number))
                .map_err(|error| error.to_string())?;
            let order = EventRequest::cascade(Strategy::Hold);
            let (_, report) =
                run(&operator, &order, BACK_MAX).map_err(|error| error.to_string())?;
            if report.transit == 0 {
                Ok(())
            } else {
                Err(format!("{report:?}"))
            }
        },
    );
    let recovery = again.elapsed();
    mesh.pay(number);
    recovery
}

mod timing {
    use mesh30k_tests::speed::assert_within;

    use super::*;

    #[test]
    #[ignore = "has a bound on speed: make soak"]
    fn mesh_recovers_from_a_panic_in_time() {
        let mut mesh = TestMesh::start(5, 4, 20);
        for (task, number) in targets(&mesh) {
            assert_within(
                &format!("recovery from a panic in {task}"),
                BACK_MAX,
                || panics(&mut mesh, &task, number),
            );
        }
    }
}
