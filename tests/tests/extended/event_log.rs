//! The event log reports what changed on the ledger while its node was down.

use mesh30k_api::event_log::ChangeKind;
use mesh30k_api::routes;
use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

#[test]
fn restarted_node_reports_the_parameter_that_changed_meanwhile() {
    let mut mesh = TestMesh::start_for_voting(2, 1, 2);
    let home = tempfile::tempdir().unwrap();
    let shell = Shell::of(home.path(), &mesh);
    mesh.stop(2);

    shell.run_ok("gov propose parameters longer hold_margin_ms=41ms --key alice");
    shell.run_ok("gov vote 1 yes --key alice");
    shell.run_ok("gov vote 1 yes --key bob");
    shell.run_ok("gov watch 1 --until in-effect");

    mesh.restart(2);
    let changes = wait_until("node 2 reports the change", OUTCOME_TIMEOUT, || {
        let log = mesh.api(2).call(routes::EVENT_LOG);
        let mut changes = log.map_err(|error| error.to_string())?;
        changes.retain(|change| change.kind == ChangeKind::Parameter);
        if changes.is_empty() {
            return Err("no parameter has changed".to_owned());
        }
        Ok(changes)
    });
    assert!(
        changes.len() == 1
            && changes[0].subject == "hold_margin_ms"
            && changes[0].reason.ends_with("-> 41 ms"),
        "{changes:?}"
    );
}
