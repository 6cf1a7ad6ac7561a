//! Programs, models and people attached to a mesh of real processes.

mod book;
mod faults;
mod soak;

use std::path::Path;

use mesh30k_tests::cli::Shell;
use mesh30k_tests::mesh::TestMesh;

#[test]
fn agents_attach_as_the_book_says_and_their_faults_cost_nothing() {
    let home = tempfile::tempdir().unwrap();
    let mut mesh = TestMesh::start(2, 1, 4);
    let (there, here) = (shell_at(home.path(), &mesh, 1), shell_at(home.path(), &mesh, 2));
    book::every_way_works(&here, &there);
    faults::a_token_opens_its_own_only(&mesh);
    faults::a_lost_task_goes_on_and_a_frozen_one_does_not(&mesh, &there);
    faults::an_answer_is_read_only_when_paid_also_after_its_host_was_killed(&mut mesh);
}

fn shell_at(home: &Path, mesh: &TestMesh, number: u32) -> Shell {
    Shell::of(home, mesh).with("MESH30K_API", &mesh.node(number).api_url())
}
