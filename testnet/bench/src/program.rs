//! Locates the executables that benchmarks start.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

/// Returns the path of this executable. Benchmarks also run it as their helper processes.
pub fn this() -> Result<PathBuf> {
    std::env::current_exe().context("cannot locate the current executable")
}

/// Returns the node binary to measure: `named` if given, or else the `mesh30k` next to this
/// executable.
pub fn mesh30k(named: Option<&Path>) -> Result<PathBuf> {
    let program = match named {
        Some(named) => {
            std::path::absolute(named).context("cannot resolve the path of the node binary")?
        }
        None => this()?.with_file_name("mesh30k"),
    };
    ensure!(
        program.is_file(),
        "{} does not exist; build it with `make bench`, or pass another binary with --program",
        program.display()
    );
    Ok(program)
}
