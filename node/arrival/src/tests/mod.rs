//! Tests that run the arrival threads of three nodes in one process, connected by an in-memory link
//! without delay.

mod backlog;
mod events;
mod fixture;
mod refusals;
#[path = "../../../membership/src/mesh/tests/until.rs"]
mod until;
