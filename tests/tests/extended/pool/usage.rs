//! Every member sees the pool, and the logs of a part survive however it ends.

use mesh30k_api::jobs::JobList;
use mesh30k_api::pool::{JobCounts, PoolUsage};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{Lab, ok, write};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;

#[test]
fn members_see_the_pool_and_keep_their_logs() {
    let lab = Lab::start();
    job_is_listed_while_its_inputs_arrive(&lab);
    let running = jobs_are_counted_once(&lab);
    cancelled_part_keeps_its_log(lab.ana(), &running);
    command_agent_returns_both_streams(&lab);
    sleeping_members_are_not_free(&lab);
}

#[track_caller]
fn wait_pool(viewer: &Member, what: &str, holds: impl Fn(&PoolUsage) -> bool) -> PoolUsage {
    wait_until(what, OUTCOME_TIMEOUT, || {
        match viewer.api().get("/v1/pool") {
            Ok(pool) if holds(&pool) => Ok(pool),
            other => Err(format!("{other:?}")),
        }
    })
}

fn job_is_listed_while_its_inputs_arrive(lab: &Lab) {
    let [ana, ben, cleo] = &lab.members;
    for number in 0..1_000 {
        write(ana, &format!("many/{number}"), number.to_string());
    }
    let task = ok(
        ana,
        "mesh30k run --detach --host ben --mount many -- sleep 600",
    );
    ben.prints("node blob list --all", "ana");
    let listed: JobList = serde_json::from_str(&ok(ben, "mesh30k node jobs --json")).unwrap();
    assert_eq!(listed.jobs.len(), 1);
    ok(ana, &format!("mesh30k task cancel {task}"));
    wait_pool(cleo, "no jobs", |pool| pool.people.is_empty());
}

/// Fills Ben's machine with one task of Ana's, and queues more. Returns the id of the running task.
fn jobs_are_counted_once(lab: &Lab) -> String {
    let [ana, ben, cleo] = &lab.members;
    lab.install(
        "ben",
        "confidential",
        "seq 20000; echo last-words >&2; sleep 600",
    );
    let idle = wait_pool(cleo, "all answer", |pool| {
        pool.machines.iter().all(|row| row.usage.is_some())
    });
    let cores = idle.machines[1].usage.as_ref().unwrap().free.cpus;
    let submit = |input: &str| {
        ok(
            ana,
            &format!("mesh30k run --detach --cpus {cores} {input} -- confidential"),
        )
    };
    let running = submit("--array 1-5");
    ana.prints(&format!("task logs {running}"), "last-words");
    let waiting = submit("--text confidential");

    let expected = JobCounts {
        running: 1,
        paused: 0,
        queued: 5,
    };
    let pool = wait_pool(cleo, "six jobs", |pool| pool.load.jobs == expected);
    let people: Vec<_> = pool
        .people
        .iter()
        .map(|row| (row.name.as_str(), row.load.jobs))
        .collect();
    assert_eq!(people, [("ana", expected)]);
    for words in [
        "pool 3 machines",
        "1 job running, 5 queued",
        "no native jobs",
        "ana 1 0 5",
    ] {
        cleo.prints("status", words);
    }
    let full = pool.machines[1].usage.as_ref().unwrap();
    assert_eq!(full.free.cpus, 0);
    cleo.prints(
        "mesh member list",
        &format!("ben {cores} of {}", full.total.cpus),
    );
    for command in ["mesh member list", "status"] {
        cleo.prints(
            command,
            concat!(
                "all connected nodes run version ",
                env!("CARGO_PKG_VERSION")
            ),
        );
    }
    let json = ok(cleo, "mesh30k status --json");
    assert!(
        json.contains("no_native_jobs") && !json.contains("confidential"),
        "{json}"
    );
    let metrics = ben.api().text("/metrics").unwrap();
    assert!(
        metrics.contains("mesh30k_pool_jobs{state=\"running\"} 1"),
        "{metrics}"
    );
    ok(ana, &format!("mesh30k task cancel {waiting}"));
    running
}

fn cancelled_part_keeps_its_log(ana: &Member, task: &str) {
    ok(ana, &format!("mesh30k task cancel {task}"));
    wait_pool(ana, "no jobs", |pool| pool.people.is_empty());
    let logs = ok(ana, &format!("mesh30k task logs {task}"));
    for words in [
        "stopped on ben, stdout <== 1 2 3 ",
        "19999 20000",
        "last-words",
    ] {
        assert_eq!(logs.matches(words).count(), 1, "{words} in {logs}");
    }
}

fn command_agent_returns_both_streams(lab: &Lab) {
    let [ana, ben, _] = &lab.members;
    let script = "read n; echo stdout-$n; echo stderr-$n >&2; ulimit -c 0; case $n in 2) exit 1;; \
        3) kill -SEGV $$;; esac";
    ok(
        ben,
        &format!("mesh30k agent attach logger --save --no-trial --slots 3 -- sh -c '{script}'"),
    );
    ana.prints("mesh find --capability attached", "logger@ben");
    for number in 1..=3 {
        write(ana, &format!("numbers/{number}"), format!("{number}\n"));
    }
    let logs = ok(
        ana,
        "mesh30k task logs --follow $(mesh30k run logger --each numbers --detach)",
    );
    for words in [
        "stdout-1", "stderr-1", "stdout-2", "stderr-2", "stdout-3", "stderr-3",
    ] {
        assert!(logs.contains(words), "no {words} in {logs}");
    }
}

/// Two of the three validators sleep, so there is no quorum either.
fn sleeping_members_are_not_free(lab: &Lab) {
    for member in &lab.members[1..] {
        member.node.as_ref().unwrap().signal(Signal::STOP);
    }
    let pool = wait_pool(lab.ana(), "two are silent", |pool| {
        pool.machines[1..].iter().all(|row| row.error.is_some())
    });
    assert_eq!(pool.free, pool.machines[0].usage.as_ref().unwrap().free);
    lab.ana().prints("status", "1 of 3 machines answered");
}
