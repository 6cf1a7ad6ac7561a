//! Checks that are too slow for CI, or need root.

use std::collections::BTreeSet;

use mesh30k_api::conflicts::ConflictList;
use mesh30k_api::tasks::{TaskState, Verify};
use mesh30k_tests::audit::Audit;
use mesh30k_tests::cli::MESH_FAILED;
use mesh30k_tests::mesh::TestMesh;
use mesh30k_tests::requester::Requester;
use mesh30k_tests::tasks::{submit, toolbox_task};
use mesh30k_tests::wait::{OUTCOME_TIMEOUT, wait_until};

use super::four_nodes;
use crate::chaos::full_disk::{SmallDisk, is};

#[test]
#[ignore = "takes minutes: make soak"]
fn no_honest_host_is_accused_in_10000_parts() {
    const PARTS: usize = 10_000;
    let mesh = four_nodes();
    let api = Requester::at(&mesh, 1).api();
    let audit = Audit::begin(&mesh, 1, "alice");
    let inputs: Vec<String> = (0..PARTS).map(|part| format!("part {part}")).collect();
    let mut spec = toolbox_task(&api, &["upper"], &inputs).unwrap();
    spec.options.hosts = [2, 3, 4].map(|number| mesh.id(number)).to_vec();
    spec.options.verify = Some(Verify::Always);
    let status = api
        .wait_task(&submit(&mesh.wallet("alice", 1), spec).unwrap())
        .unwrap();
    assert!(
        status.state == TaskState::Done && status.liars.is_empty(),
        "{status:?}"
    );
    assert_eq!(
        (status.bill.verified_parts as usize, audit.finish().runs()),
        (PARTS, PARTS)
    );
    for (part, input) in (0..).zip(&inputs) {
        assert_eq!(
            api.part_stdout(&status.id, part).unwrap(),
            input.to_uppercase().as_bytes()
        );
    }
    let logged: ConflictList = api.get("/v1/conflicts?all=true&limit=1000").unwrap();
    let accusations = logged
        .conflicts
        .iter()
        .filter(|row| row.case.conflict.observation.receipt().is_some());
    assert!(
        logged.unanswered.is_empty() && accusations.count() == 0,
        "{logged:?}"
    );
}

/// Lists a directory and reads the clock and random numbers, which differ between hosts with a
/// stock WASI.
#[test]
#[ignore = "needs root, to mount a tmpfs: make soak"]
fn output_and_fuel_are_identical_across_hosts_and_file_systems() {
    let mut mesh = four_nodes();
    let _tmpfs = SmallDisk::install(&mut mesh, 2, 1);
    let user = Requester::at(&mesh, 1);
    for number in 0..50 {
        user.write(&format!("files/{}", number * 37 % 101), number.to_string());
    }
    for command in ["ls /m", "random", "clock", "spin 50"] {
        let run = |turn: u32| {
            let host = mesh.id(turn % 4 + 1);
            let flags = format!("--host {host} --rerun --verify never --mount files:/m");
            let result = user
                .report(0, &format!("run toolbox.wasm {flags} -- {command}"))
                .parts
                .remove(0)
                .result;
            let (output, run) = result
                .and_then(|result| Some((result.output, result.run?)))
                .unwrap();
            assert_eq!(run.host, host);
            (output.hash, run.fuel)
        };
        let distinct: BTreeSet<_> = (0..100).map(run).collect();
        assert_eq!(distinct.len(), 1, "{command}: {distinct:?}");
    }
}

#[test]
#[ignore = "needs root, to mount small disks: make soak"]
fn full_disk_on_either_side_loses_no_money() {
    // The validator keeps its room, so that the ledger goes on.
    let mut mesh = TestMesh::start(3, 1, 30);
    let requester_disk = SmallDisk::install(&mut mesh, 2, 1);
    let host_disk = SmallDisk::install(&mut mesh, 3, 1);
    let user = Requester::at(&mesh, 2);
    let audit = Audit::begin(&mesh, 1, "alice");
    let input = vec![b'x'; 4 << 20];
    user.write("large", &input);
    let command = format!(
        "run toolbox.wasm --host {} --key alice --input large -- cat > copy",
        mesh.id(3)
    );
    let becomes = |number, state| wait_until(state, OUTCOME_TIMEOUT, || is(&mesh, number, state));

    // A host with a full disk stops following the ledger, so its refusal does not always name the
    // disk.
    for (number, disk, words) in [(2, &requester_disk, "disk"), (3, &host_disk, "failed")] {
        disk.fill();
        becomes(number, "read-only");
        user.exits(MESH_FAILED, &command, words);
        assert!(user.read("copy").is_empty());
        disk.make_room();
        becomes(number, "writable");
    }
    user.ok(&command);
    assert!(user.read("copy") == input);
    assert_eq!(audit.finish().payments.len(), 1);
}
