//! Integration tests of the simulator.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod invariants;
mod mesh;
mod programs;
mod suggestions;
