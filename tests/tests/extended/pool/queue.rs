//! The requester's backlog: order, restarts, and tasks that leave it early.

use std::fs;
use std::time::Duration;

use mesh30k_api::tasks::{Stage, TaskStatus};
use mesh30k_tests::cli::{MESH_FAILED, unwrapped};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{Lab, exits, ok, start};
use mesh30k_tests::wait::{wait_closely, wait_until};

use crate::chaos::full_disk::{RESUME_MIB, SmallDisk};

const WAIT_MAX: Duration = Duration::from_secs(120);

#[test]
#[ignore = "is slow: make soak"]
fn queued_tasks_start_in_order_after_a_kill() {
    keeps_order(12);
}

#[test]
#[ignore = "submits 300 tasks one by one: make soak"]
fn hundreds_of_tasks_are_queued_and_start_in_order() {
    keeps_order(300);
}

fn keeps_order(count: u32) {
    let mut lab = Lab::start();
    let dir = tempfile::tempdir().unwrap();
    let shown = dir.path().display();
    for host in &lab.members[1..] {
        let script = format!(
            "cat >> {shown}/{}; until [ -e {shown}/open ]; do sleep 0.1; done",
            host.name
        );
        ok(
            host,
            &format!("mesh30k agent attach gate --save --no-trial --slots 1 -- sh -c '{script}'"),
        );
    }
    let ana = lab.ana();
    let run = "mesh30k run gate@ana,ben,cleo";
    ana.prints("mesh find --capability attached", "gate@ben");
    ana.prints("mesh find --capability attached", "gate@cleo");
    exits(
        ana,
        MESH_FAILED,
        "mesh30k run gate --text 0",
        &["gate@ben", "gate@cleo"],
    );
    let ids: Vec<_> = (1..=count)
        .map(|number| ok(ana, &format!("echo {number} | {run} --detach")))
        .collect();
    let last = ids.last().unwrap();
    wait_for_count(ana, "running", 2);
    wait_for_count(ana, "queued", count - 2);

    exits(
        ana,
        MESH_FAILED,
        &format!("echo 0 | {run} --timeout 1s"),
        &["within its timeout"],
    );
    exits(
        ana,
        MESH_FAILED,
        "mesh30k run -- no-such-command",
        &["no-such-command"],
    );
    let reason = list(ana, "queued")[0].reason.clone().unwrap();
    assert!(reason.contains("its turn on"), "{reason}");
    ok(ana, &format!("mesh30k task cancel {last}"));
    wait_for_count(ana, "cancelled", 1);
    ok(ana, &format!("mesh30k task retry --detach {last}"));

    let ana = &mut lab.members[0];
    ana.node = None;
    ana.resume();
    ana.wait_ready();
    wait_for_count(ana, "queued", count - 2);
    fs::write(dir.path().join("open"), "").unwrap();
    wait_for_count(ana, "done", count);

    let mut all = Vec::new();
    for host in ["ben", "cleo"] {
        let log = unwrapped(&fs::read_to_string(dir.path().join(host)).unwrap());
        let started: Vec<u32> = log
            .split(' ')
            .map(|number| number.parse().unwrap())
            .collect();
        assert!(started.is_sorted(), "{host} started {log}");
        all.extend(started);
    }
    all.sort_unstable();
    assert_eq!(all, (1..=count).collect::<Vec<_>>());

    exits(
        ana,
        MESH_FAILED,
        "mesh30k run gate --local --text 0",
        &["no agent gate is attached to a node"],
    );
    fs::remove_file(dir.path().join("open")).unwrap();
    let script = format!("cat; until [ -e {shown}/open ]; do sleep 0.1; done");
    ok(
        ana,
        &format!("mesh30k agent attach gate --save --no-trial --slots 1 -- sh -c '{script}'"),
    );
    // The submitter's own agent shares the queue with the other members.
    ok(
        ana,
        &format!("for n in 1 2 3; do echo $n | {run} --detach; done"),
    );
    wait_for_count(ana, "running", 3);
    fs::write(dir.path().join("open"), "").unwrap();
    wait_for_count(ana, "done", count + 3);
    for host in &lab.members[..2] {
        draining_host_gets_no_orders(lab.ana(), host);
    }
}

/// Each refused order would enter the task's journal.
fn draining_host_gets_no_orders(user: &Member, host: &Member) {
    ok(host, "mesh30k node drain");
    let id = ok(
        user,
        &format!("mesh30k run gate --host {} --text 0 --detach", host.name),
    );
    user.prints(&format!("task show {id}"), "waiting for a host");
    let timeline = user.api().task_timeline(&id.parse().unwrap()).unwrap();
    assert!(
        timeline.iter().all(|entry| entry.stage != Stage::Placed),
        "{timeline:?}"
    );
    ok(host, "mesh30k node resume");
    ok(user, &format!("mesh30k task wait {id}"));
}

#[test]
fn queue_outlasts_unfit_hosts_and_a_restart() {
    let mut lab = Lab::start();
    broken_member_gets_few_tasks(&lab);
    host_that_excludes_the_caller_gets_no_orders(&lab);
    array_holds_its_class_after_a_kill(&mut lab);
}

#[test]
fn task_waits_for_a_full_disk() {
    let lab = Lab::start();
    let [ana, _, mut cleo] = lab.members;
    cleo.node = None;
    cleo.shell = cleo.shell.with("MESH30K_NODE_DISK_READ_ONLY_MIB", "96");
    cleo.shell = cleo.shell.with("MESH30K_NODE_DISK_RESUME_MIB", "128");
    let disk = SmallDisk::over(&cleo.shell.home().join("data/mesh30k/lab"));
    cleo.resume();
    cleo.wait_ready();
    flood_leaves_the_reserve_free(&ana, &disk);
    let failed = ok(
        &cleo,
        "seq 100000 | mesh30k run builtin:toolbox --local --detach -- exit 3",
    );
    exits(&cleo, 3, &format!("mesh30k task wait {failed}"), &[]);
    ok(&cleo, "mesh30k node drain");
    let own = ok(
        &cleo,
        "mesh30k run builtin:toolbox --local --text kept --detach -- cat",
    );
    disk.fill();
    cleo.prints("status --json", "read-only");
    ana.wait_members("cleo is no spare", |members| {
        members[0].must_stay && members[1].must_stay
    });
    ok(&cleo, "mesh30k node resume");
    let id = ok(
        &ana,
        "mesh30k run ../toolbox.wasm --host cleo --text 0 --detach -- cat",
    );
    ana.prints(&format!("task show {id}"), "read-only");
    let reason = "the disk has less than 128 MiB free (node.disk_resume_mib); free up disk space";
    cleo.prints(
        &format!("task show {own}"),
        &format!("waiting for a host: cleo: {reason}"),
    );
    cleo.node = None;
    cleo.resume();
    cleo.prints("status --json", "read-only");
    disk.make_room();
    cleo.wait_ready();
    assert_eq!(ok(&cleo, &format!("mesh30k task wait {own}")), "kept");
    ok(&ana, &format!("mesh30k task wait {id}"));
    // The piped input has survived, so the program runs again.
    exits(
        &cleo,
        3,
        &format!("mesh30k task retry --failed {failed}"),
        &[],
    );
}

/// A host that checks its disk only after the write gives the same error, so this also watches the
/// free space.
fn flood_leaves_the_reserve_free(user: &Member, disk: &SmallDisk) {
    // The job runs three times at idle priority, so keep its output small. It still exceeds the
    // room by 60 MiB.
    disk.leave_free(RESUME_MIB + 32);
    let script = "mesh30k run builtin:toolbox --host cleo --max-output 92MiB --text '' -- flood";
    let mut flood = start(user, "flood", script);

    wait_closely("the flood ends", WAIT_MAX, || {
        let free_mib = disk.free_bytes() >> 20;
        assert!(
            free_mib >= RESUME_MIB,
            "the job has left {free_mib} MiB free, but the reserve is {RESUME_MIB} MiB"
        );
        if flood.has_ended() {
            Ok(())
        } else {
            Err(flood.said())
        }
    });
    disk.make_room();

    let output = flood.ended();
    assert!(
        output.code == Some(MESH_FAILED) && unwrapped(&output.stderr).contains("disk is too full"),
        "{output:?}"
    );
}

fn broken_member_gets_few_tasks(lab: &Lab) {
    let [ana, ben, cleo] = &lab.members;
    lab.install("ben", "pool", "sleep 0.3");
    lab.install("cleo", "pool", "echo missing library >&2; exit 127");
    ok(ben, "mesh30k node drain");
    ok(cleo, "mesh30k node drain");
    let ids = ok(
        ana,
        "for n in $(seq 20); do mesh30k run --detach -- pool $n; done",
    );
    ok(ben, "mesh30k node resume");
    ok(cleo, "mesh30k node resume");
    // The first task has waited for a host on its own, outside the probation of its class.
    let runs = ids.split(' ').skip(1).map(|id| {
        ok(ana, &format!("mesh30k task wait {id}"));
        placements(ana, id)
    });
    assert!(runs.sum::<usize>() <= 19 + 5);
}

fn host_that_excludes_the_caller_gets_no_orders(lab: &Lab) {
    let [ana, ben, cleo] = &lab.members;
    ok(
        ben,
        "mesh30k agent attach diary --save --no-trial --allow owner -- cat",
    );
    ok(cleo, "mesh30k agent attach diary --save --no-trial -- cat");
    ok(ana, "mesh30k run diary@cleo --text 0");
    ok(ana, "mesh30k run diary --text 0");
    ok(cleo, "mesh30k node drain");
    let id = ok(ana, "mesh30k run diary@ben,cleo --text 1 --detach");
    ana.prints(&format!("task show {id}"), "does not allow calls");
    assert_eq!(placements(ana, &id), 0);
    ok(cleo, "mesh30k node resume");
    ok(ana, &format!("mesh30k task wait {id}"));
}

fn array_holds_its_class_after_a_kill(lab: &mut Lab) {
    let ana = &mut lab.members[0];
    let array = ok(
        ana,
        "mesh30k run --host ben --detach --array 1-1000 -- sleep 600",
    );
    wait_for_count(ana, "running", 1);
    let later = ok(ana, "mesh30k run --host ben --detach -- sleep 1");
    ana.node = None;
    ana.resume();
    ana.wait_ready();
    ana.prints(&format!("task show {later}"), "waiting behind task");
    ok(ana, &format!("mesh30k task cancel {array}"));
    ok(ana, &format!("mesh30k task wait {later}"));
}

fn placements(user: &Member, id: &str) -> usize {
    let timeline = user.api().task_timeline(&id.parse().unwrap()).unwrap();
    timeline
        .iter()
        .filter(|entry| entry.stage == Stage::Placed)
        .count()
}

fn list(user: &Member, state: &str) -> Vec<TaskStatus> {
    serde_json::from_str(&ok(
        user,
        &format!("mesh30k task list --json --limit 500 --state {state}"),
    ))
    .unwrap()
}

fn wait_for_count(user: &Member, state: &str, count: u32) {
    wait_until(&format!("{count} tasks are {state}"), WAIT_MAX, || {
        let tasks = list(user, state);
        if tasks.len() == count as usize {
            Ok(())
        } else {
            Err(format!("{tasks:?}"))
        }
    });
}
