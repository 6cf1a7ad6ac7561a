//! Constant regular expressions.

use regex::Regex;

/// Compiles a constant pattern. The tests use every one.
#[expect(
    clippy::expect_used,
    reason = "no input can make a constant pattern invalid"
)]
pub(crate) fn pattern(source: &str) -> Regex {
    Regex::new(source).expect("the pattern is valid")
}
