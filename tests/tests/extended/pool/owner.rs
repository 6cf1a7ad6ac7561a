//! A machine's owner lists and stops jobs, frees the space of their inputs, and drains the node.

use mesh30k_api::jobs::JobList;
use mesh30k_tests::cli::unwrapped;
use mesh30k_tests::native::{Lab, exits, ok, start, write};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use rustix::process::Signal;

#[test]
fn owner_stops_a_job_and_a_drain_loses_none() {
    let mut lab = Lab::start();
    for host in ["ben", "cleo"] {
        lab.install(
            host,
            "hold",
            &format!(r#"until [ -e "$0.done" ]; do sleep 0.05; done; echo {host}"#),
        );
    }
    let task = stopped_job_waits_for_a_draining_member(&lab);
    drain_survives_a_restart(&mut lab);
    drain_waits_for_an_absent_requester(&mut lab);
    assert_eq!(ok(lab.ana(), &format!("mesh30k task wait {task}")), "cleo");

    let ben = &mut lab.members[1];
    exits(
        ben,
        0,
        "mesh30k node config set native.allow ana",
        &["Restart needed"],
    );
    ok(ben, "mesh30k run --local --detach -- hold");
    ben.prints("node jobs", "ben running");
    let node = ben.node.take().unwrap();
    node.signal(Signal::TERM);
    let said = unwrapped(&node.ended().stderr);
    assert!(
        said.contains("interrupts 1 running job") && said.contains("mesh30k node drain"),
        "{said}"
    );
}

fn stopped_job_waits_for_a_draining_member(lab: &Lab) -> String {
    let [ana, ben, cleo] = &lab.members;
    ok(cleo, "mesh30k node drain --wait");
    write(ana, "data", vec![7; 3 << 20]);
    let task = ok(ana, "mesh30k run --remote --detach --input data -- hold");
    ben.prints("node jobs", "ana running");
    exits(
        ben,
        0,
        "mesh30k node blob remove --from ana",
        &["still need 3."],
    );

    let list: JobList = serde_json::from_str(&ok(ben, "mesh30k node jobs --json")).unwrap();
    assert_eq!(list.jobs[0].program, "hold");
    exits(
        ben,
        1,
        &format!("mesh30k node jobs stop {} 999", list.jobs[0].id),
        &["no job 999"],
    );
    ana.prints(&format!("task show {task}"), "owner stopped the job");
    ana.prints(&format!("task show {task}"), "draining");
    ben.prints("node blob list --all", "ana 3.");
    assert!(ok(ben, "mesh30k node blob remove --from ana").starts_with("freed 3."));
    task
}

fn drain_survives_a_restart(lab: &mut Lab) {
    let cleo = &mut lab.members[2];
    cleo.node = None;
    cleo.resume();
    cleo.prints("node resources", "draining");
    cleo.prints("doctor", "mesh30k node resume");
    cleo.prints("status", "This node is draining");
    cleo.node
        .as_ref()
        .unwrap()
        .wait_for("This node is draining");
    ok(cleo, "mesh30k node resume");
    cleo.prints("node jobs", "ana running");
}

fn drain_waits_for_an_absent_requester(lab: &mut Lab) {
    lab.members[0].node = None;
    let drain = start(&lab.members[2], "drain", "exec mesh30k node drain --wait");
    let says = |words: &str| {
        wait_until(words, OUTCOME_TIMEOUT, || {
            if drain.said().contains(words) {
                Ok(())
            } else {
                Err(drain.said())
            }
        });
    };
    says("1 running job");
    lab.install("cleo", "hold.done", "");
    says("ana to collect 1 result");
    lab.members[0].resume();
    assert_eq!(drain.ended().code, Some(0));
    lab.members[2].node = None;
}
