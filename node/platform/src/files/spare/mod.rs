//! Spare copies of the small, irreplaceable files of a node's data directory.
//!
//! `DIR/spare.d/` holds a checksummed copy of each protected file. [`replace`](super::replace) and
//! [`remove`](super::remove) change the copy before the file, so a copy never undoes a completed
//! write, such as the revocation of a token. [`repair`] runs before a node starts. It restores
//! damaged files from their copies, and damaged copies from their files.

mod repairs;
#[cfg(test)]
mod tests;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

pub use self::repairs::{Repair, RepairError, repair, replacements};
use super::{Access, AtomicFile, DAMAGED_SUFFIX, if_present};

/// The directory of the copies, in the data directory. No copies are kept until it exists.
pub const DIR: &str = "spare.d";
/// Stands for `/` in the name of a copy.
const SEPARATOR: &str = "+";

/// How damage to a file is recognised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Any difference from the copy is damage.
    Exact,
    /// Like `Exact`, for 64 hexadecimal digits.
    Key,
    /// The file must exist and be valid JSON.
    Json,
    /// Like `Json`, but the file may be deleted or renamed.
    OptionalJson,
    /// The owner edits the file by hand, so only truncation in the middle of a line is certainly
    /// damage.
    Edited { may_be_deleted: bool },
}

/// The protected files. `*` matches any part of a file name.
const PROTECTED: [(&str, Kind); 23] = [
    ("store_id", Kind::Key),
    ("keys/*.key", Kind::Key),
    ("checkpoints/own/*", Kind::Exact),
    ("branch.json", Kind::Json),
    ("genesis.json", Kind::Json),
    ("halted.json", Kind::OptionalJson),
    ("kept_members.json", Kind::Json),
    ("models.json", Kind::Json),
    ("named_members.json", Kind::Json),
    ("network.json", Kind::Json),
    ("attached/agents.json", Kind::Json),
    ("attached/contexts.json", Kind::Json),
    ("attached/tokens.json", Kind::Json),
    ("blobs/pins.json", Kind::Json),
    ("blobs/replicas.json", Kind::Json),
    ("plans/stored/*.plan", Kind::Json),
    ("plans/stored/*.simulation", Kind::Json),
    ("tasks/data_sets.json", Kind::Json),
    ("tasks/draining.json", Kind::Json),
    ("tasks/trust.json", Kind::Json),
    (
        "node.toml",
        Kind::Edited {
            may_be_deleted: false,
        },
    ),
    (
        "agents/*.toml",
        Kind::Edited {
            may_be_deleted: true,
        },
    ),
    (
        "plans/policy.toml",
        Kind::Edited {
            may_be_deleted: true,
        },
    ),
];

/// Returns the kind of the file with this relative path, if it is protected.
fn kind_of(name: &str) -> Option<Kind> {
    if name.contains(SEPARATOR) {
        return None;
    }
    PROTECTED
        .iter()
        .find(|(pattern, _)| is_match(pattern, name))
        .map(|(_, kind)| *kind)
}

/// Returns whether `name` matches `pattern`. Its `*` matches no hidden name, no `/`, and no name
/// that was set aside.
fn is_match(pattern: &str, name: &str) -> bool {
    let Some((before, after)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let stem = name
        .strip_prefix(before)
        .and_then(|rest| rest.strip_suffix(after));
    stem.is_some_and(|stem| {
        !stem.starts_with('.') && !stem.contains('/') && !stem.ends_with(DAMAGED_SUFFIX)
    })
}

fn copy_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(DIR).join(name.replace('/', SEPARATOR))
}

/// Returns the path of the copy, if `path` is a protected file of a data directory.
fn locate(path: &Path) -> Option<PathBuf> {
    path.ancestors().skip(1).find_map(|dir| {
        let name = path.strip_prefix(dir).ok()?.to_str()?;
        kind_of(name)?;
        dir.join(DIR).is_dir().then(|| copy_path(dir, name))
    })
}

/// Returns whether the owner keeps a file elsewhere, as with a mounted secret. It must then not be
/// copied.
fn is_external(path: &Path, copy: &Path) -> io::Result<bool> {
    let Some(metadata) = if_present(path.symlink_metadata())? else {
        return Ok(false);
    };
    // Compare directories, because overlayfs reports another device for files.
    let device = |file: &Path| file.with_file_name(".").metadata().map(|dir| dir.dev());
    Ok(!metadata.is_file() || device(path)? != device(copy)?)
}

/// Stores the content that the file at `path` is about to get. Does nothing unless the file is
/// protected.
pub(crate) fn store(path: &Path, bytes: &[u8]) -> io::Result<()> {
    match locate(path) {
        Some(copy) if !is_external(path, &copy)? => write_copy(&copy, bytes),
        _ => discard(path),
    }
}

/// Deletes the copy of the file at `path`, if it has one.
pub(crate) fn discard(path: &Path) -> io::Result<()> {
    let Some(copy) = locate(path) else {
        return Ok(());
    };
    if_present(fs::remove_file(&copy))?;
    fs::File::open(super::directory_of(&copy))?.sync_all()
}

/// Updates the copy of a file that was written through an [`AtomicFile`].
pub fn refresh(path: &Path) -> io::Result<()> {
    store(path, &fs::read(path)?)
}

fn write_copy(copy: &Path, bytes: &[u8]) -> io::Result<()> {
    let checksum = blake3::hash(bytes);
    AtomicFile::with(
        copy,
        &[checksum.as_bytes().as_slice(), bytes].concat(),
        Access::Owner,
    )?
    .replace()
}

/// Returns `None` for a copy that is missing, unreadable or damaged. The caller then writes a new
/// one.
fn read_copy(copy: &Path) -> Option<Vec<u8>> {
    let stored = fs::read(copy).ok()?;
    let (checksum, bytes) = stored.split_first_chunk::<32>()?;
    (blake3::hash(bytes).as_bytes() == checksum).then(|| bytes.to_vec())
}
