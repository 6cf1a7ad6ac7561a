//! Attached agents (programs, models and people) on a mesh of real processes.

mod copies;
mod documented;
mod faults;
mod python;
mod soak;

use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;

#[test]
fn agents_attach_as_documented_and_faults_are_contained() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(3, 1, 6);
    let there = Shell::at(home.path(), &mesh, 1);
    let here = Shell::at(home.path(), &mesh, 2);
    documented::documented_examples_work(&here, &there);
    faults::tokens_are_scoped(&mesh);
    faults::lost_task_fails_over_and_frozen_task_waits(&mesh);
    faults::answer_needs_no_block_and_absent_host_is_paid(&mut mesh);
}
