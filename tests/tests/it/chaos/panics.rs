//! Injects a panic into each task of a running node in turn. The log must name the task, the task or the process must
//! restart, and the mesh must complete a cascade again.

use std::collections::BTreeMap;
use std::time::Duration;

use mesh30k_arrival_core::event::Strategy;
use mesh30k_client::events::{EventRequest, run};
use mesh30k_runtime::supervise::EXIT_CRITICAL_FAILURE;
use mesh30k_testnet::layout::OPERATOR;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::speed::SpeedBound;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, Stopwatch, wait_until};

/// The time allowed for the mesh to complete a cascade after the task or process restarts.
const BACK_MAX: Duration = Duration::from_secs(10);

#[test]
fn task_panic_is_logged_and_mesh_recovers() {
    let mut mesh = TestMesh::start(5, 4, 20);
    let mut holders: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    for number in mesh.numbers() {
        for task in mesh.api(number).get::<Vec<String>>("/v1/harness/tasks").unwrap() {
            holders.entry(task).or_default().push(number);
        }
    }
    assert!(holders.len() > 20, "{holders:?}");
    for (turn, (task, nodes)) in holders.iter().enumerate() {
        let mut recovery = SpeedBound::new(&format!("recovery from a panic in {task}"), BACK_MAX);
        while recovery.needs_attempt() {
            panics(&mut mesh, task, nodes[turn % nodes.len()], &mut recovery);
        }
    }
    let _ = mesh.wait_same_chain();
}

fn panics(mesh: &mut TestMesh, task: &str, number: u32, recovery: &mut SpeedBound) {
    let begun = Stopwatch::start();
    let earlier = mesh.log(number).len();
    // The response may be lost if the process exits.
    let _ = mesh.api(number).post::<_, ()>(&format!("/v1/harness/tasks/{task}/panic"), &());
    let sentence = format!("panicked: injected panic in {task}");
    wait_until(&format!("node {number} names the panic"), OUTCOME_TIMEOUT, || {
        if mesh.log(number)[earlier..].contains(&sentence) { Ok(()) } else { Err(format!("no `{sentence}`")) }
    });
    let goes_on = format!("restarting task task=\"{task}\"");
    let ended = wait_until(&format!("{task} or node {number} ends"), OUTCOME_TIMEOUT, || match mesh.ended(number) {
        Some(status) => Ok(Some(status)),
        None if mesh.log(number)[earlier..].contains(&goes_on) => Ok(None),
        None => Err("the task has not restarted and the process has not exited".to_owned()),
    });
    if let Some(status) = ended {
        assert_eq!(status.code(), Some(EXIT_CRITICAL_FAILURE), "{task}: {status}");
        mesh.restart(number);
    }
    let again = Stopwatch::start();
    recovery.measure(|| {
        wait_until(&format!("the demo after a panic in {task} of node {number}"), OUTCOME_TIMEOUT, || {
            let operator =
                mesh.status(number).map(|_| mesh.wallet(OPERATOR, number)).map_err(|error| error.to_string())?;
            let order = EventRequest::cascade(Strategy::Hold);
            let (_, report) = run(&operator, &order, BACK_MAX).map_err(|error| error.to_string())?;
            if report.transit == 0 { Ok(()) } else { Err(format!("{report:?}")) }
        });
    });
    mesh.pay(number);
    eprintln!(
        "{task} of node {number}: {ended:?}, {} ms, {} ms",
        begun.elapsed().as_millis(),
        again.elapsed().as_millis()
    );
}
