//! Names, filters and bulk cancellation.

use std::time::Duration;

use mesh30k_api::tasks::{Stage, TaskPage, TaskStatus};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{exits, ok, started};
use mesh30k_tests::wait::wait_until;

const WAIT_MAX: Duration = Duration::from_secs(60);

#[test]
fn queued_tasks_are_listed_and_cancelled_in_bulk() {
    let mut ana = started("ana", "init", "lab --native-jobs none");
    let cores = std::thread::available_parallelism().unwrap();
    let run = format!("mesh30k run --detach --cpus {cores} --memory 64MiB");
    let blocker = ok(&ana, &format!("{run} --name blocker -- sleep 600"));
    wait_for_count(&ana, "running", 1);
    ok(
        &ana,
        &format!("for name in a-1 a-2 'b &1' b-2; do {run} --name \"$name\" -- true; done"),
    );
    let newest = exits(
        &ana,
        0,
        "mesh30k task list --state queued --limit 1",
        &["of 4 that match"],
    )
    .stdout;
    assert!(newest.contains("waiting"), "{newest}");
    assert_eq!(names(&ana, "--state queued"), ["b-2", "b &1", "a-2", "a-1"]);
    assert_eq!(names(&ana, "--name 'b &?'"), ["b &1"]);
    assert!(names(&ana, "--person nobody").is_empty());
    wait_until("the newest task has a reason", WAIT_MAX, || {
        list(&ana, "").remove(0).reason.ok_or_else(String::new)
    });
    let table = exits(
        &ana,
        0,
        "mesh30k task list --limit 2",
        &["3 older tasks not shown"],
    )
    .stdout;
    assert!(
        table.contains("queued") && table.contains("waiting"),
        "{table}"
    );
    let path = format!("/v1/tasks?limit=1&before={}", list(&ana, "")[1].id);
    let page: TaskPage = ana.api().get(&path).unwrap();
    assert_eq!(
        (page.tasks[0].name.as_deref(), page.older, page.queued),
        (Some("a-2"), 2, 4)
    );

    // One unknown id cancels nothing.
    ok(
        &ana,
        &format!("! mesh30k task cancel {blocker} 0000000000000000"),
    );
    assert_eq!(
        ok(&ana, "mesh30k task cancel --state queued --name 'a-*'"),
        "cancelled 2 tasks"
    );
    assert_eq!(ok(&ana, "mesh30k task cancel --all"), "cancelled 3 tasks");
    restart(&mut ana);
    wait_for_count(&ana, "cancelled", 5);
    for task in &list(&ana, "")[..4] {
        assert!(
            !stages(&ana, task).contains(&Stage::Placed),
            "{task:?} has started"
        );
    }
}

pub(super) fn restart(member: &mut Member) {
    member.node = None;
    member.resume();
    member.wait_ready();
}

fn list(user: &Member, flags: &str) -> Vec<TaskStatus> {
    serde_json::from_str(&ok(user, &format!("mesh30k task list --json {flags}"))).unwrap()
}

fn names(user: &Member, flags: &str) -> Vec<String> {
    list(user, flags)
        .into_iter()
        .map(|task| task.name.unwrap())
        .collect()
}

fn stages(user: &Member, task: &TaskStatus) -> Vec<Stage> {
    let timeline = user.api().task_timeline(&task.id).unwrap();
    timeline.iter().map(|entry| entry.stage).collect()
}

pub(super) fn wait_for_count(user: &Member, state: &str, count: usize) {
    wait_until(&format!("{count} tasks are {state}"), WAIT_MAX, || {
        let tasks = list(user, &format!("--state {state}"));
        if tasks.len() == count {
            Ok(())
        } else {
            Err(format!("{tasks:?}"))
        }
    });
}
