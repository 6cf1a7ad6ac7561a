//! Distinguishes unchanged results from the user's own files.
//!
//! Each saved file is marked with an extended attribute: a hash of its name and content, followed
//! by the ids of its task and part. After an edit or a rename, the hash no longer matches, and the
//! file counts as the user's.
//!
//! The mark appears atomically with the file, and a host cannot set it. Unlike a manifest, it needs
//! neither a lock between concurrent deliveries nor a clean-up. Without extended attributes, every
//! file counts as the user's.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::SystemTime;

use mesh30k_platform::files::confined::ConfinedDir;
use rustix::fs::{XattrFlags, fgetxattr, fsetxattr, lgetxattr};

const ATTRIBUTE: &str = "user.mesh30k.result";
/// A larger file is synced before it is renamed into place. Otherwise a power loss could leave it
/// truncated, which would look like an edit by the user.
const UNSYNCED_BYTES_MAX: u64 = 1 << 20;
const MARK_BYTES_MAX: usize = 128;

/// A file that is already in the output directory.
pub(super) struct ExistingFile {
    pub(crate) content: blake3::Hash,
    pub(crate) is_executable: bool,
    pub(crate) modified: SystemTime,
    /// The part that wrote it, if it is an unchanged result.
    pub(crate) writer: Option<String>,
}

struct HashingWriter<'a> {
    file: &'a File,
    hasher: blake3::Hasher,
}

impl ExistingFile {
    /// Returns `None` if there is no file at `path`.
    pub(crate) fn read(root: &ConfinedDir, path: &str) -> io::Result<Option<Self>> {
        let file = match root.file(Path::new(path)) {
            Err(error) if error.is_not_found() => return Ok(None),
            file => file?,
        };

        let content = blake3::Hasher::new().update_reader(&file)?.finalize();
        let mut attribute = [0_u8; MARK_BYTES_MAX];
        let length = fgetxattr(&file, ATTRIBUTE, &mut attribute).unwrap_or(0);
        let metadata = file.metadata()?;

        // A power loss can leave the name and the mark without the content. An empty file holds no
        // work of the user.
        let writer = attribute[..length]
            .split_at_checked(blake3::OUT_LEN)
            .filter(|(hash, _)| metadata.len() == 0 || mark(path, &content) == **hash)
            .map(|(_, writer)| String::from_utf8_lossy(writer).into_owned());

        let is_executable = metadata.permissions().mode() & 0o100 != 0;
        Ok(Some(Self {
            content,
            is_executable,
            modified: metadata.modified()?,
            writer,
        }))
    }

    /// Returns whether this file is equivalent to a result. An extra executable bit is ignored,
    /// because some file systems set it on every file.
    pub(crate) fn matches(&self, content: blake3::Hash, is_executable: bool) -> bool {
        self.content == content && (self.is_executable || !is_executable)
    }
}

/// Returns the short id of the task that has saved a file, even if the file has changed since.
pub(super) fn writing_task(path: &Path) -> Option<String> {
    let mut attribute = [0_u8; MARK_BYTES_MAX];
    let length = lgetxattr(path, ATTRIBUTE, &mut attribute).ok()?;
    let part = String::from_utf8_lossy(attribute.get(blake3::OUT_LEN..length)?);
    part.split('-').next().map(str::to_owned)
}

/// Fills and marks the file that will be saved at `path`. Returns the hash of its content.
pub(super) fn write_result(
    file: &File,
    path: &str,
    part: &str,
    fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<blake3::Hash> {
    let mut writer = HashingWriter {
        file,
        hasher: blake3::Hasher::new(),
    };
    fill(&mut writer)?;
    let content = writer.hasher.finalize();
    // Some file systems have no attributes. Without its mark, a file is only harder to replace.
    let _ = fsetxattr(
        file,
        ATTRIBUTE,
        &[mark(path, &content).as_bytes().as_slice(), part.as_bytes()].concat(),
        XattrFlags::empty(),
    );
    if writer.hasher.count() > UNSYNCED_BYTES_MAX {
        file.sync_all()?;
    }
    Ok(content)
}

/// Returns the hash of a file's name and content. The directory is left out, because a collision
/// moves the file to its part's own directory.
fn mark(path: &str, content: &blake3::Hash) -> blake3::Hash {
    let name = path.rsplit_once('/').map_or(path, |(_, name)| name);
    blake3::keyed_hash(content.as_bytes(), name.as_bytes())
}

impl Write for HashingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
