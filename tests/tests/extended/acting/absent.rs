//! A task waits for an agent that is known but absent.

use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::native::{Lab, exits, ok, start};

#[test]
fn task_survives_an_absent_agent_and_a_restart_of_its_requester() {
    let mut lab = Lab::start();
    let [ana, ben, cleo] = &mut lab.members;
    let log = ben.shell.home().join("calls");
    ok(
        ben,
        &format!(
            "mesh30k agent attach diary --save --no-trial -- tee -a {}",
            log.display()
        ),
    );
    let unknown = start(cleo, "unknown", "mesh30k run nobody --timeout 1h --text x");
    assert_eq!(
        ok(ana, "mesh30k run diary --all --together --text a"),
        "diary@ben: a"
    );

    ben.node = None;
    exits(
        ana,
        MESH_FAILED,
        "mesh30k run diary --timeout 1s --text x",
        &["timeout"],
    );
    let id = ok(ana, "mesh30k run diary --timeout 1h --detach --text b");
    ana.prints(&format!("task show {id}"), "waiting for agent diary");
    ana.node = None;
    ana.resume();
    ben.resume();
    ana.wait_ready();

    assert_eq!(ok(ana, &format!("mesh30k task wait {id}")), "b");
    assert_eq!(std::fs::read_to_string(log).unwrap(), "ab");
    assert_eq!(unknown.ended().code, Some(MESH_FAILED));
}
