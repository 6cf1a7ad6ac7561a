//! Real jobs and model calls show in the registry and in the report.

use std::thread::available_parallelism;

use mesh30k_api::mesh::{FoundRow, SlowRow};
use mesh30k_api::report::SliReport;
use mesh30k_membership_core::impedance::{Bottleneck, QueueLoad};
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{joined, ok, start, started};
use mesh30k_tests::stand_in::{StandIn, wait_for_servers};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde::de::DeserializeOwned;

/// Repeats a `mesh` command until its JSON output satisfies `holds`, and returns that output.
#[track_caller]
fn shows<T: DeserializeOwned>(user: &Member, command: &str, holds: impl Fn(&T) -> bool) -> T {
    wait_until(command, OUTCOME_TIMEOUT, || {
        let json = user.shell.run_ok(&format!("mesh {command} --json"));
        let value = serde_json::from_str(&json).unwrap();
        if holds(&value) { Ok(value) } else { Err(json) }
    })
}

#[test]
fn full_hosts_and_models_rank_last_and_their_work_is_counted() {
    let ana = started("ana", "init", "lab --native-jobs all");
    let ben = joined(&ana, "ben", "--native-jobs all");
    let server = StandIn::start(&ana.shell, "--model tiny");
    let _agent = server.attach(&ana.shell, "--no-trial --model tiny --slots 1");

    full_host_is_no_longer_the_best(&ben);
    full_model_is_named(&ben);

    let report = shows(&ben, "report", |report: &SliReport| {
        report.total.jobs.started > 0 && report.total.model_calls.started > 0
    });
    assert_eq!(report.total.jobs.failed, 0);
    ben.prints("mesh report", "model calls");
}

fn full_host_is_no_longer_the_best(user: &Member) {
    let find = "find --capability compute";
    let hosts = shows(user, find, |rows: &Vec<FoundRow>| {
        rows.iter().any(|row| row.host != rows[0].host)
    });
    let best = hosts[0].host;
    let jobs = 4 * available_parallelism().unwrap().get();
    let task = ok(
        user,
        &format!("mesh30k run --host {best} --array 1-{jobs} --detach -- sleep 600"),
    );

    shows(user, "slow", |rows: &Vec<SlowRow>| {
        rows.iter().any(|row| {
            (row.host, row.bottleneck) == (best, Bottleneck::Queue)
                && row.load.is_full()
                && row.load.running > 0
                && row.load.queued > 0
        })
    });
    user.prints("mesh slow", "must wait");
    // Both hosts are listed, so the full one is still active.
    shows(user, find, |rows: &Vec<FoundRow>| {
        rows[0].host != best && rows.iter().any(|row| row.host == best)
    });

    ok(user, &format!("mesh30k task cancel {task}"));
    shows(user, "slow", |rows: &Vec<SlowRow>| {
        rows.iter().all(|row| row.load == QueueLoad::default())
    });
}

fn full_model_is_named(user: &Member) {
    wait_for_servers(&user.api(), "tiny", 1);
    let _calls = ["first", "second"]
        .map(|name| start(user, name, "exec mesh30k ask --model tiny '#stall=1'"));

    shows(user, "slow", |rows: &Vec<SlowRow>| {
        rows.iter().any(|row| {
            row.name.is_some_and(|name| name.as_str() == "tiny")
                && row.load.is_full()
                && (row.load.running, row.load.queued) == (1, 1)
        })
    });
}
