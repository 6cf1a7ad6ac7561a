//! Verified downloads from the node to a writer, a file or a directory.

use std::fs;
use std::io::{self, ErrorKind, Read as _, Write};
use std::path::Path;

use mesh30k_api::blobs::{BlobRow, ContentQuery};
use mesh30k_api::routes;
use mesh30k_platform::files::confined::{ConfinedDir, Rules};
use mesh30k_types::blob::{
    BlobRef, TREE_BYTES_MAX, Tree, TreeEntry, TreeError, is_inner_link, new_parents,
};

use super::file_error;
use crate::{ApiClient, ClientError};

const BUFFER_BYTES: u64 = 256 << 10;
/// The permissions of new files, before the umask applies.
const FILE_MODE: u32 = 0o666;
const EXECUTABLE_MODE: u32 = 0o777;
/// Hidden files are allowed, because the user chose the content by its hash and it is written to a
/// new directory.
const RULES: Rules = Rules {
    allows_hidden: true,
    is_durable: false,
};
/// The name of the download in its staging directory.
const DRAFT: &str = "content";
/// Maximum number of files and directories that one download creates. A listing names at most about
/// 350,000 files, but their paths could imply 8 million directories.
const ENTRIES_MAX: usize = 1_000_000;

/// How one pass over a blob's content has ended.
enum Copied {
    Whole,
    /// The writer failed.
    Unwritten(io::Error),
    /// The content does not match the hash.
    Mismatch(ClientError),
}

impl ApiClient {
    /// Writes a blob that the node has to `output`. Returns the writer's error, if any, as the
    /// inner result.
    ///
    /// # Errors
    /// Fails if the content does not match the hash. Some of it may have been written by then.
    pub fn read_blob(
        &self,
        blob: BlobRef,
        output: &mut dyn Write,
    ) -> Result<io::Result<()>, ClientError> {
        let error = match self.copy_blob(blob, true, output)? {
            Copied::Whole => return Ok(output.flush()),
            Copied::Unwritten(error) => return Ok(Err(error)),
            Copied::Mismatch(error) => error,
        };
        // The node has not hashed its copy. Make it do so, because it then drops a damaged one, and
        // can fetch it again.
        self.copy_blob(blob, false, &mut io::sink())?;
        Err(error)
    }

    fn copy_blob(
        &self,
        blob: BlobRef,
        client_verifies: bool,
        output: &mut dyn Write,
    ) -> Result<Copied, ClientError> {
        let request = routes::BLOB_CONTENT
            .at(&blob.hash)
            .query(&ContentQuery { client_verifies })
            .into_request()?;
        let mut content = self.open_body(&request, None)?;

        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; blob.size.clamp(1, BUFFER_BYTES) as usize];
        while hasher.count() <= blob.size {
            let count = match content.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => {
                    let reason = format!(
                        "{error}; the node stopped or found the blob damaged, so try again"
                    );
                    return Err(self.unexpected(&request.target, &reason));
                }
            };

            hasher.update(&buffer[..count]);
            if let Err(error) = output.write_all(&buffer[..count]) {
                return Ok(Copied::Unwritten(error));
            }
        }

        if hasher.finalize() != blob.hash.0 {
            let reason = "the content does not match its hash";
            return Ok(Copied::Mismatch(self.unexpected(&request.target, reason)));
        }
        Ok(Copied::Whole)
    }

    /// Saves a file or directory that the node has as `target`, which must not exist.
    ///
    /// The content is written to a new directory next to `target`, and is moved into place once it
    /// is verified. Nothing is written through an existing file or symbolic link.
    ///
    /// # Errors
    /// Fails if `target` exists or cannot be written, or like [`Self::read_blob`]. Leaves nothing
    /// behind.
    pub fn save_blob(&self, row: &BlobRow, target: &Path) -> Result<(), ClientError> {
        if target.symlink_metadata().is_ok() {
            return Err(file_error(target)(
                "already exists; remove it, or choose another name",
            ));
        }

        let staging = target.with_file_name(format!(
            ".mesh30k-{}-{}",
            row.blob.hash.short(),
            std::process::id()
        ));
        fs::create_dir(&staging).map_err(file_error(target))?;

        let draft = staging.join(DRAFT);
        let saved = match ConfinedDir::open(&staging, RULES) {
            Ok(dir) if row.is_directory => self.save_tree(row.blob, &dir, &staging),
            Ok(dir) => self.save_file(row.blob, &dir, Path::new(DRAFT), FILE_MODE),
            Err(error) => Ok(Err(io::Error::from(error))),
        };
        let result = saved.and_then(|written| {
            written
                .and_then(|()| fs::rename(&draft, target))
                .map_err(file_error(target))
        });

        // A failure to clean up must not hide the result.
        let _ = fs::remove_dir_all(&staging);
        result
    }

    fn save_file(
        &self,
        blob: BlobRef,
        dir: &ConfinedDir,
        path: &Path,
        mode: u32,
    ) -> Result<io::Result<()>, ClientError> {
        match dir.create_file(path, mode) {
            Ok(mut file) => self.read_blob(blob, &mut file),
            Err(error) => Ok(Err(error.into())),
        }
    }

    fn save_tree(
        &self,
        root: BlobRef,
        dir: &ConfinedDir,
        staging: &Path,
    ) -> Result<io::Result<()>, ClientError> {
        let invalid =
            |error: TreeError| self.unexpected(routes::BLOB_CONTENT.path(), &error.to_string());
        if root.size > TREE_BYTES_MAX as u64 {
            return Err(invalid(TreeError::Malformed));
        }

        let draft = Path::new(DRAFT);
        let create_directory = |path: &Path| dir.create_directory(path).map_err(io::Error::from);
        let mut listing = Vec::new();
        let read = self.read_blob(root, &mut listing)?;
        let tree = Tree::from_bytes(&listing).map_err(invalid)?;

        let mut written = read
            .and_then(|()| check_entries(&tree))
            .and_then(|()| create_directory(draft));
        for (name, entry) in tree.entries() {
            written = match entry {
                _ if written.is_err() => break,
                TreeEntry::File(blob) => self.save_file(blob, dir, &draft.join(name), FILE_MODE)?,
                TreeEntry::Executable(blob) => {
                    self.save_file(blob, dir, &draft.join(name), EXECUTABLE_MODE)?
                }
                TreeEntry::Directory => create_directory(&draft.join(name)),
                TreeEntry::Link(target) => save_link(dir, staging, name, &target),
                TreeEntry::Placeholder { .. } | TreeEntry::Unlisted => Err(io::Error::other(
                    format!("{name:?} only stands for something that a job did not get"),
                )),
            };
        }
        Ok(written)
    }
}

/// Creates a symbolic link inside the staged download. `staging` is the path of `dir`.
fn save_link(dir: &ConfinedDir, staging: &Path, name: &str, target: &str) -> io::Result<()> {
    if !is_inner_link(name, target) {
        return Err(io::Error::other(format!(
            "the symbolic link {name:?} leads out of the directory, to {target:?}"
        )));
    }
    let path = Path::new(DRAFT).join(name);
    // This fails if a parent is a link, which is possible on a file system that ignores case.
    dir.create_directory(path.parent().ok_or(ErrorKind::InvalidInput)?)?;
    std::os::unix::fs::symlink(target, staging.join(path))
}

/// Applies [`ENTRIES_MAX`] to the entries of `tree` and the directories that their paths imply.
fn check_entries(tree: &Tree) -> io::Result<()> {
    let mut previous = "";
    let mut count = 0;
    for (path, _) in tree.entries() {
        count += 1 + new_parents(previous, path)
            .filter(|parent| *parent != previous)
            .count();
        previous = path;
    }
    if count > ENTRIES_MAX {
        return Err(io::Error::other(format!(
            "the blob has {count} files and directories, but the limit is {ENTRIES_MAX}; ask its \
             owner to pack it with tar"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_implied_directory_counts_once() {
        let check = |paths: Vec<String>| {
            let entries = paths.into_iter().map(|path| (path, TreeEntry::Directory));
            check_entries(&Tree::new(entries.collect()).unwrap())
        };
        let deep = "a/".repeat(500);
        check((0..2_000).map(|number| format!("{deep}{number}")).collect()).unwrap();
        check(
            (0..2_000)
                .map(|number| format!("{number}/{deep}last"))
                .collect(),
        )
        .unwrap_err();
    }

    #[test]
    fn only_links_that_stay_inside_are_saved() {
        let staging = tempfile::tempdir().unwrap();
        let dir = ConfinedDir::open(staging.path(), RULES).unwrap();

        for target in ["/etc", "../../outside"] {
            save_link(&dir, staging.path(), "a/link", target).unwrap_err();
        }
        save_link(&dir, staging.path(), "a/link", "../inside").unwrap();
    }
}
