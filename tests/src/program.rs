//! Locates the binary under test.

use std::path::PathBuf;

/// The environment variable that overrides the path of the binary.
pub const PROGRAM_VARIABLE: &str = "CARGO_BIN_EXE_mesh30k";

/// Returns the path of the `mesh30k` binary. It is the value of [`PROGRAM_VARIABLE`] if set, and
/// otherwise the binary in cargo's target directory.
///
/// # Panics
/// Panics if the binary does not exist.
pub fn program() -> PathBuf {
    let named = std::env::var_os(PROGRAM_VARIABLE).map(PathBuf::from);
    let found = named.unwrap_or_else(|| {
        // The current executable is target/debug/build/PACKAGE/HASH/out/TEST or
        // target/debug/HELPER, so search five parent directories.
        let test = std::env::current_exe().expect("a running test has a path");
        let folders = test
            .ancestors()
            .skip(1)
            .take(5)
            .map(|folder| folder.join("mesh30k"));
        folders
            .into_iter()
            .find(|path| path.is_file())
            .unwrap_or_else(|| test.with_file_name("mesh30k"))
    });
    assert!(
        found.is_file(),
        "these tests start the real binary, and there is none at {}; build it first: cargo build \
         --package mesh30k (`make test` does), or name one with {PROGRAM_VARIABLE}",
        found.display()
    );
    found
}
