//! Finished work waits on its host's disk. The simulation in `node/tasks/core` has the other
//! sequences of faults.

use mesh30k_home::store::Table;
use mesh30k_tests::member::Member;
use mesh30k_tests::native::{joined, ok, started};
use mesh30k_tests::store::snapshot;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

use super::freeze::Sleeper;
use super::listing::restart;

#[test]
fn result_above_the_quota_survives_a_kill_of_its_host() {
    let mut ben = started("ben", "init", "lab --native-jobs all");
    ben.shell = ben.shell.with("MESH30K_BLOBS_QUOTA_MIB", "64");
    restart(&mut ben);
    let mut ana = joined(&ben, "ana", "");
    let job = Sleeper::start(
        &ana,
        "mesh30k run --host ben --memory 256MiB",
        "head -c 80M /dev/zero >out/model",
    );
    ana.node = None;
    job.wake(&ben);
    wait_for_stored_result(&ben);

    restart(&mut ben);
    restart(&mut ana);
    let size = ok(
        &ana,
        &format!(
            "mesh30k task wait {} --out trained --keep-names && wc -c <trained/model",
            job.task
        ),
    );
    assert_eq!(size, (80 << 20).to_string());
    let shown = ok(&ana, &format!("mesh30k task show {}", job.task));
    assert!(
        shown.contains("% of 1 core") && shown.contains(" of 256"),
        "{shown}"
    );
}

#[test]
#[ignore = "is slow: make soak"]
fn retry_collects_a_result_whose_host_was_off_at_the_cancellation() {
    let mut ana = started("ana", "init", "lab");
    let mut ben = joined(&ana, "ben", "--native-jobs all");
    let job = Sleeper::start(
        &ana,
        "mesh30k run --host ben --memory 64MiB",
        "echo finished",
    );
    ana.node = None;
    job.wake(&ben);
    wait_for_stored_result(&ben);
    ben.node = None;

    restart(&mut ana);
    let cancelled = ok(&ana, &format!("mesh30k task cancel {}", job.task));
    assert!(
        !cancelled.contains('\\'),
        "an escaped line break: {cancelled}"
    );
    ana.prints(&format!("task show {}", job.task), "keeps its results");
    restart(&mut ben);
    // The cancellation reaches the host no later than this order.
    ana.wait_members("all are online", |members| {
        members.iter().all(|member| member.is_online)
    });
    ok(&ana, "mesh30k run --host ben -- true");
    assert_eq!(
        ok(&ana, &format!("mesh30k task retry {}", job.task)),
        "finished"
    );
}

fn wait_for_stored_result(host: &Member) {
    wait_until("the host has stored the result", OUTCOME_TIMEOUT, || {
        let store = snapshot(&host.shell.home().join("data/mesh30k/lab"));
        let results = store.scan(Table::Results, &[]).count();
        if results == 1 {
            Ok(())
        } else {
            Err(format!("{results} results"))
        }
    });
}
