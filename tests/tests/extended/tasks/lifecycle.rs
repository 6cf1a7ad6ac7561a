//! A task belongs to the node, and outlives the command that started it.

use mesh30k_api::tasks::{Stage, TaskState};
use mesh30k_tests::audit::Audit;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

use super::two_nodes;

/// An attached program that copies its input, but only once the file `gate` exists.
const GATED_CAT: &str = "sh -c 'until [ -e gate ]; do sleep 0.1; done; cat'";

#[test]
fn tasks_can_be_detached_interrupted_and_retried() {
    let mesh = two_nodes();
    let user = Requester::at(&mesh, 1);
    detached_task_is_found_again(&mesh, &user);
    ctrl_c_costs_nothing(&mesh, &user);
    cancelled_task_is_retried(&mesh, &user);
}

fn detached_task_is_found_again(mesh: &TestMesh, user: &Requester) {
    let audit = Audit::begin(mesh, 1, "alice");
    let [loud, noisy, failing] =
        ["--text later -- upper", "-- stderr beware", "-- exit 7"].map(|arguments| {
            user.detach(&format!("toolbox.wasm --remote --key alice {arguments}"))
                .to_string()
        });
    user.exits(7, &format!("task wait {failing}"), "");
    user.ok(&format!("task wait {noisy}"));
    assert!(user.ok(&format!("task logs {noisy}")).contains("beware"));
    user.wait_for_stage(&loud.parse().unwrap(), Stage::Paid);
    let short = &loud[..8];
    let stages: Vec<Stage> = user
        .report(0, &format!("task wait {short}"))
        .timeline
        .iter()
        .map(|it| it.stage)
        .collect();
    let expected = [
        Stage::Queued,
        Stage::Placed,
        Stage::Fetched,
        Stage::Ran,
        Stage::Verified,
        Stage::Paid,
    ];
    let places: Vec<_> = expected
        .iter()
        .map(|stage| stages.iter().position(|found| found == stage))
        .collect();
    assert!(places[0].is_some() && places.is_sorted(), "{stages:?}");
    assert_eq!(user.ok(&format!("task result {short}")), "LATER");
    let list = user.ok("task list");
    let shown = user.ok(&format!("task show {short}"));
    assert!(
        [&loud, &noisy, &failing]
            .iter()
            .all(|id| list.contains(&id[..8])),
        "{list}"
    );
    assert!(
        ["toolbox", "placed", "verified", "paid"]
            .iter()
            .all(|word| shown.contains(word)),
        "{shown}"
    );
    assert_eq!(audit.finish().payments.len(), 3);
}

fn ctrl_c_costs_nothing(mesh: &TestMesh, user: &Requester) {
    let audit = Audit::begin(mesh, 1, "alice");
    let known = user.tasks().len();
    let command = user.start("loop", "run toolbox.wasm --remote --key alice -- loop");
    let task = wait_until("the task is listed", OUTCOME_TIMEOUT, || {
        match user.tasks() {
            tasks if tasks.len() > known => Ok(tasks[0].id),
            _ => Err(command.said()),
        }
    });
    user.wait_for_stage(&task, Stage::Placed);
    let answer = command.interrupt();
    assert_eq!(
        (answer.code, answer.stdout.as_str()),
        (Some(130), ""),
        "{answer:?}"
    );
    assert_eq!(user.tasks()[0].state, TaskState::Cancelled);
    let statement = audit.finish();
    assert!(statement.escrows.is_empty(), "{statement:?}");
}

fn cancelled_task_is_retried(mesh: &TestMesh, user: &Requester) {
    let host = Requester::at(mesh, 2);
    let _agent = host.attach("slow", &format!("-- {GATED_CAT}"));
    user.wait_for_agents("slow", 1);
    let audit = Audit::begin(mesh, 1, "alice");
    let task = user.detach("slow --text again --key alice");
    user.wait_for_stage(&task, Stage::Placed);
    user.ok(&format!("task cancel {task}"));
    assert_eq!(user.tasks()[0].state, TaskState::Cancelled);
    host.write("gate", "");
    assert_eq!(user.ok(&format!("task retry {task}")), "again");
    assert_eq!(audit.finish().payments.len(), 1);
}
