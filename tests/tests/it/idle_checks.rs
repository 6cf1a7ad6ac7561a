//! Tells `.tools/with-idle-checks.sh` when it may start clippy, rustdoc and the doctests.
//!
//! nextest has no hook between two tests. It runs this one after the timing tests and the unit tests, which the checks
//! must not disturb.

use std::{env, fs};

#[test]
fn checks_may_start() {
    if let Some(path) = env::var_os("START_CHECKS_FILE") {
        fs::write(path, "").unwrap();
    }
}
