//! The README, whose commands both test binaries run.

use crate::guide;

pub const README: &str = include_str!("../../README.md");

/// The section that `models::first_answer` runs.
pub const FIRST_ANSWER: &str = "Get a first answer";
/// The sections that `test_network` runs.
pub const TEST_NETWORK: &str = "Launch or join a public test network";
pub const GOVERN: &str = "Vote or freeze";

#[track_caller]
pub fn section(heading: &str) -> &'static str {
    guide::section(README, heading)
}
