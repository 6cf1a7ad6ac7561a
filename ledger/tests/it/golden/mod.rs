//! Golden tests: every later release must execute the blocks of release 0.1 with the same results,
//! and keep its rules.
//!
//! A failure means that old and new nodes would disagree. Keep the old rule, and put the new one
//! behind a new protocol version. `UPDATE_GOLDEN=1` writes the files, which is allowed only before
//! the release.

mod blocks;
mod rules;

use std::fs;
use std::path::Path;

const CRATE: &str = env!("CARGO_MANIFEST_DIR");

/// Returns the contents of a golden file. With `UPDATE_GOLDEN`, it first writes what `generate`
/// returns.
fn golden_file(name: &str, generate: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let path = Path::new(CRATE).join("tests/data").join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, generate()).unwrap();
    }
    fs::read(&path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}
