//! Checks of file ownership and permissions, which run before a command writes anything.
//!
//! Root can write to every directory, but the directory's owner cannot use the files that it leaves
//! there. Without these checks, one command with `sudo` would stop a node from starting, and its
//! intact files would look damaged.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use mesh30k_platform::files::{Access, AtomicFile};
use mesh30k_text::CommandLine;
use rustix::io::Errno;
use rustix::process::geteuid;

const ROOT_UID: u32 = 0;

/// The reason why this user must not use a directory.
#[derive(Debug, thiserror::Error)]
pub enum OwnershipError {
    #[error(
        "{dir} belongs to the user with id {uid}, who could not use files that root writes there, \
         so nothing was changed; run this command as that user. If root should own it, run \
         `{}`",
        CommandLine::new("chown -R root").path(dir)
    )]
    OtherUser { dir: PathBuf, uid: u32 },
    #[error(
        "this user may not read {path}, which belongs to the user with id {uid}, so nothing was \
         changed; run this command as the node's user, or give that user the node's files with \
         `chown -R` and `chmod -R u+rwX`"
    )]
    Unreadable { path: PathBuf, uid: u32 },
}

/// Fails if root is about to use another user's directory. `sample` is a path that the user of
/// `dir` has created. It may differ from `dir`, because a mounted volume can have any owner.
pub fn refuse_root(dir: &Path, sample: &Path) -> Result<(), OwnershipError> {
    let Ok(uid) = fs::metadata(sample).map(|metadata| metadata.uid()) else {
        return Ok(());
    };
    if uid == ROOT_UID || !geteuid().is_root() {
        return Ok(());
    }

    // Some file systems, such as NFS with `root_squash`, give root's own files to another user.
    let probe = AtomicFile::begin(&dir.join("owner"), Access::Owner);
    match probe.and_then(|probe| probe.file().metadata()) {
        Ok(created) if created.uid() == uid => Ok(()),
        _ => Err(OwnershipError::OtherUser {
            dir: dir.to_owned(),
            uid,
        }),
    }
}

/// Fails if this user lacks permission to read `path`. Other errors are reported when it is opened.
pub(crate) fn check_readable(path: &Path) -> Result<(), OwnershipError> {
    if rustix::fs::access(path, rustix::fs::Access::READ_OK) != Err(Errno::ACCESS) {
        return Ok(());
    }

    // The cause may be a parent directory, so report the deepest path whose metadata can be read.
    for path in path.ancestors() {
        if let Ok(metadata) = fs::metadata(path) {
            return Err(OwnershipError::Unreadable {
                path: path.to_owned(),
                uid: metadata.uid(),
            });
        }
    }
    Ok(())
}
