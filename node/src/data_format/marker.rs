//! The two empty files whose names hold a directory's format version. Every release must keep these
//! names.

use std::path::{Path, PathBuf};
use std::{fs, io};

use mesh30k_platform::files::Access;

/// The start of the names of the files that hold the version.
pub const MARKER_PREFIX: &str = "mesh30k-format-";
const SPARE_SUFFIX: &str = ".spare";

/// Returns the highest version that a marker names. A lower one is left from an interrupted
/// [`write()`].
pub(super) fn read(dir: &Path) -> io::Result<Option<usize>> {
    Ok(list(dir)?.into_iter().map(|(version, _)| version).max())
}

/// Durably creates the missing markers of `version`, and then deletes older ones.
pub(super) fn write(dir: &Path, version: usize, on_change: &dyn Fn()) -> io::Result<()> {
    for suffix in ["", SPARE_SUFFIX] {
        let path = dir.join(format!("{MARKER_PREFIX}{version}{suffix}"));
        if !path.try_exists()? {
            mesh30k_platform::files::create(&path, &[], Access::Shared)?;
            on_change();
        }
    }
    for (_, path) in list(dir)?.into_iter().filter(|(found, _)| *found < version) {
        mesh30k_platform::files::remove(&path)?;
        on_change();
    }
    Ok(())
}

fn list(dir: &Path) -> io::Result<Vec<(usize, PathBuf)>> {
    let mut markers = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let version = entry.file_name().to_str().and_then(version_of);
        markers.extend(version.map(|version| (version, entry.path())));
    }
    Ok(markers)
}

fn version_of(name: &str) -> Option<usize> {
    let number = name
        .strip_prefix(MARKER_PREFIX)?
        .trim_end_matches(SPARE_SUFFIX);
    number.parse::<usize>().ok().filter(|version| *version > 0)
}
