//! The format version of a data directory, and the migrations between versions (ADR 0085).
//!
//! One version covers every file in the directory. It is stored in the names of two empty files,
//! `mesh30k-format-N` and `mesh30k-format-N.spare`, so the truncation or loss of any one file
//! cannot change it.
//!
//! - [`open`] replaces [`DataDir::open`] wherever a node is created or started. It records the
//!   version.
//! - [`check`] guards every other use of a directory.
//! - [`migrate`] runs the steps in `node/src/data_format/steps.rs`, at a start and after a restore.
//! - [`import()`] reads the ledger export of any release.

mod draft;
mod error;
mod format_1a;
mod import;
mod marker;
mod migration;
mod steps;
#[cfg(test)]
mod tests;

use std::path::Path;

use mesh30k_home::config::datadir::{self, DataDir, DirLock};

pub use self::draft::Draft;
pub use self::error::FormatError;
pub use self::import::import;
pub use self::marker::MARKER_PREFIX;
use self::migration::Migration;
pub use self::migration::{State, Step};
use self::steps::STEPS;

/// The version that this program reads and writes.
pub const VERSION: usize = STEPS.len() + 1;

/// Returns how the directory `dir`, which need not exist, relates to [`VERSION`]. Changes nothing.
///
/// # Errors
/// [`FormatError::Newer`], [`FormatError::Unversioned`], [`FormatError::Ownership`], or the
/// directory cannot be listed.
pub fn inspect(dir: &Path) -> Result<State, FormatError> {
    datadir::check_access(dir)?;
    Migration::new(dir, STEPS).inspect()
}

/// Fails unless this program can use the directory `dir` as it is. Changes nothing.
///
/// # Errors
/// [`FormatError::Older`], [`FormatError::Interrupted`], or as for [`inspect`].
pub fn check(dir: &Path) -> Result<(), FormatError> {
    match inspect(dir)? {
        State::Current => Ok(()),
        State::Older { found } => Err(FormatError::Older {
            path: dir.to_owned(),
            found,
            supported: VERSION,
        }),
        State::Interrupted => Err(FormatError::Interrupted {
            path: dir.to_owned(),
        }),
    }
}

/// Opens and locks a data directory, and records its version if that is missing.
///
/// # Errors
/// As for [`check`] and [`DataDir::open`].
pub fn open(dir: &Path) -> Result<DataDir, FormatError> {
    check(dir)?;
    datadir::check_unoccupied(dir)?;
    let data = DataDir::open(dir)?;
    // Another program may have migrated the directory before this one got the lock.
    check(dir)?;
    record(dir, VERSION)?;
    Ok(data)
}

/// Records that the files in `dir` have this version.
pub fn record(dir: &Path, version: usize) -> Result<(), FormatError> {
    marker::write(dir, version, &|| {}).map_err(|source| FormatError::Io {
        path: dir.to_owned(),
        source,
    })
}

/// Fails if `dir` has an older version, and the next step does not recognise its content. Changes
/// nothing, so call it before any repair.
///
/// # Errors
/// [`FormatError::Step`], or as for [`inspect`].
pub fn recognise(dir: &Path) -> Result<(), FormatError> {
    Migration::new(dir, STEPS).recognise()
}

/// Migrates `dir` to [`VERSION`]. `_lock` is the directory's lock. `announce` receives a sentence
/// before each step, and afterwards the step's notices for the owner.
///
/// # Errors
/// [`FormatError::DiskFull`], [`FormatError::Step`], [`FormatError::Io`], or as for [`inspect`]. No
/// data is lost, and the call can be repeated.
pub fn migrate(dir: &Path, _lock: &DirLock, announce: &dyn Fn(&str)) -> Result<(), FormatError> {
    Migration::new(dir, STEPS).run(announce)
}
