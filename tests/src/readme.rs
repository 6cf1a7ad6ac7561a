//! The README, whose commands both test binaries run.

use crate::guide;

pub const README: &str = include_str!("../../README.md");

/// The sections that `test_network` runs.
pub const TEST_NETWORK: &str = "Join a test network";
pub const GOVERN: &str = "Vote or freeze";

#[track_caller]
pub fn section(heading: &str) -> &'static str {
    guide::section(README, heading)
}
