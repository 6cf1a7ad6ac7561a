//! `mesh30k run --within` waits for cleaner power.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::Path;

use mesh30k_api::tasks::{Stage, TaskState};
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock::wall_ms;
use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};
use serde_json::json;

const HOUR_MS: u64 = 3_600_000;

/// Writes the last day of a grid at 400 g/kWh. If `is_sunny`, it had 100 g/kWh for an hour, 18
/// hours ago.
fn write_history(path: &Path, is_sunny: bool) {
    let entry = |hours_ago: u64| {
        let at = TimeMs(wall_ms() - hours_ago * HOUR_MS)
            .to_string()
            .replace(" UTC", "Z")
            .replace(' ', "T");
        json!({ "carbonIntensity": if is_sunny && hours_ago == 18 { 100 } else { 400 }, "datetime": at })
    };
    let history: Vec<_> = (0..24).map(entry).collect();
    fs::write(
        path,
        json!({ "zone": "US-CAL-CISO", "history": history }).to_string(),
    )
    .unwrap();
}

fn restart(mesh: &mut TestMesh) -> Requester {
    assert!(mesh.stop(1));
    mesh.restart(1);
    wait_until("the node answers", OUTCOME_TIMEOUT, || {
        mesh.status(1).map_err(|error| error.to_string())
    });
    Requester::at(mesh, 1)
}

#[test]
fn task_waits_only_while_cleaner_power_is_forecast_in_time() {
    let home = tempfile::tempdir().unwrap();
    let feed = home.path().join("grid.json");
    write_history(&feed, true);
    let mut mesh = TestMesh::start_with(1, 1, 4, |layout| {
        let mut config = OpenOptions::new()
            .append(true)
            .open(&layout.nodes[0].config)
            .unwrap();
        writeln!(
            config,
            "\n[carbon]\nsource = {:?}\nzone = \"US-CAL-CISO\"",
            feed.to_str().unwrap()
        )
        .unwrap();
    });
    let user = Requester::at(&mesh, 1);
    assert_eq!(
        user.ok("run toolbox.wasm --within 2h --text soon -- upper"),
        "SOON"
    );
    user.exits(
        MESH_FAILED,
        "run toolbox.wasm --within 1h --timeout 2h -- upper",
        "must exceed the timeout",
    );
    let [kept, cancelled] = ["kept", "cancelled"]
        .map(|text| user.detach(&format!("toolbox.wasm --within 18h --text {text} -- upper")));
    wait_until("both tasks wait", OUTCOME_TIMEOUT, || {
        let tasks = user.tasks();
        let reasons = tasks.iter().filter_map(|task| task.reason.as_ref());
        let waiting = reasons
            .filter(|reason| reason.contains("expected 75.0 %: 400 g/kWh now, 100 g/kWh forecast"))
            .count();
        if waiting == 2 {
            Ok(())
        } else {
            Err(format!("{tasks:?}"))
        }
    });
    user.ok(&format!("task cancel {cancelled}"));
    assert!(
        user.tasks()
            .iter()
            .any(|task| task.id == cancelled && task.state == TaskState::Cancelled)
    );

    // A restarted node decides again, with the current forecast.
    write_history(&feed, false);
    let user = restart(&mut mesh);
    user.wait_for_stage(&kept, Stage::Started);
    assert_eq!(user.ok(&format!("task wait {kept}")), "KEPT");

    // While the feed has no reading, the command says why the task waits.
    fs::remove_file(&feed).unwrap();
    let user = restart(&mut mesh);
    let command = user.start(
        "early",
        "run toolbox.wasm --within 2h --text early -- upper",
    );
    wait_until("the command says why it waits", OUTCOME_TIMEOUT, || {
        let said = command.said();
        if said.contains("waiting a few seconds for hosts") {
            Ok(())
        } else {
            Err(said)
        }
    });
}
