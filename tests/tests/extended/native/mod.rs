//! Native jobs on a private mesh, with the commands that a user types.

mod batch;
mod callers;
mod checkpoints;
mod control;
mod displacement;
mod failures;
mod host_data;
mod images;
mod inputs;
pub(crate) mod lan;
mod notebooks;
mod placement;
mod projects;
mod ranks;
mod real_programs;
mod records;
mod soak;
mod streams;
pub(crate) mod tunnels;
pub(crate) mod via;

use mesh30k_tests::native::Lab;

#[test]
fn batch_jobs_keep_their_inputs_and_explain_their_failures() {
    let lab = Lab::start();
    inputs::check(lab.ana());
    failures::check(&lab);
}

#[test]
fn parts_go_to_suitable_members_and_need_no_validators() {
    let lab = Lab::start();
    placement::check(&lab);
    placement::two_members_work_without_validators(lab);
}
