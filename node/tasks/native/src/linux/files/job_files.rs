//! The directories from which a job's files come back, as one tree.
//!
//! Its paths are those of an output archive: relative to the working directory, except for
//! [`HOME_DIR`] and [`TMP_DIR`].

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use mesh30k_platform::files::confined::{ConfinedDir, ConfinedError, Entry, Rules};
use mesh30k_types::output::{HOME_DIR, TMP_DIR};

use crate::part_dir::{HOME, PartDir, TEMP, WORK};

/// Reads a job's files without following its links.
pub(crate) struct JobFiles(ConfinedDir);

impl JobFiles {
    pub(super) fn open(dir: &PartDir) -> io::Result<Self> {
        let rules = Rules {
            allows_hidden: true,
            is_durable: false,
        };
        Ok(Self(ConfinedDir::open(&dir.0, rules)?))
    }

    pub(crate) fn entry(&self, path: &Path) -> Result<Entry, ConfinedError> {
        self.0.entry(&sandbox_path(path))
    }

    /// See [`ConfinedDir::force_entry`].
    pub(super) fn force_entry(&self, path: &Path) -> Result<Entry, ConfinedError> {
        self.0.force_entry(&sandbox_path(path))
    }

    pub(crate) fn file(&self, path: &Path) -> Result<File, ConfinedError> {
        self.0.file(&sandbox_path(path))
    }

    /// The empty path means the working directory.
    pub(crate) fn directory(&self, path: &Path) -> Result<ConfinedDir, ConfinedError> {
        self.0.directory(&sandbox_path(path))
    }
}

/// Returns where the sandbox's directory has this path of the [`JobFiles`].
pub(crate) fn sandbox_path(path: &Path) -> PathBuf {
    let (top, inner) = match (path.strip_prefix(HOME_DIR), path.strip_prefix(TMP_DIR)) {
        (Ok(inner), _) => (HOME, inner),
        (_, Ok(inner)) => (TEMP, inner),
        _ => (WORK, path),
    };
    // Unlike `join`, this adds no slash for an empty path.
    Path::new(top)
        .components()
        .chain(inner.components())
        .collect()
}
