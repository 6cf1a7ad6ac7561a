//! The files of running parts: the directory of a sandbox, and logs.
//!
//! A job can write to some subdirectories of its sandbox's directory, but not to that directory
//! itself.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use mesh30k_types::output::LogStream;

/// The entries of a sandbox's directory.
pub(crate) const WORK: &str = "job";
pub(crate) const OUT: &str = "job/out";
pub(crate) const HOME: &str = "home";
pub(crate) const SCRATCH: &str = "tmp";
pub(crate) const TEMP: &str = "root-tmp";
pub(crate) const SHARED_MEMORY: &str = "shm";
/// Holds the file with the part's stdin.
pub(crate) const STDIN: &str = "in";

const REMOVAL_ATTEMPTS: u32 = 16;
const DISK_HEADROOM_BYTES: u64 = 2 << 30;

#[derive(Clone, Debug)]
pub(crate) struct PartDir(pub(crate) PathBuf);

impl PartDir {
    pub(crate) fn work(&self) -> PathBuf {
        self.0.join(WORK)
    }

    /// The job's `$HOME`.
    pub(crate) fn home(&self) -> PathBuf {
        self.0.join(HOME)
    }

    /// The job's `$TMPDIR`, whose files do not come back.
    pub(crate) fn scratch(&self) -> PathBuf {
        self.0.join(SCRATCH)
    }

    /// The job's `/tmp`, if it runs in bubblewrap.
    pub(crate) fn temp(&self) -> PathBuf {
        self.0.join(TEMP)
    }

    /// The job's `/dev/shm`.
    pub(crate) fn shared_memory(&self) -> PathBuf {
        self.0.join(SHARED_MEMORY)
    }

    pub(crate) fn stdin(&self) -> PathBuf {
        self.0.join(STDIN).join("stdin")
    }

    /// Removes the directory, whatever the permissions and the depth of its contents.
    ///
    /// Each subdirectory moves to the top before it is listed. This needs no recursion and no long
    /// paths, and a job cannot replace it with a link there.
    pub(crate) fn remove(&self) -> io::Result<()> {
        let mut pending = fs::read_dir(&self.0)?
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<Vec<_>>>()?;
        while let Some(path) = pending.pop() {
            if remove_leaf(&path, path.symlink_metadata()?.is_dir())? {
                continue;
            }

            grant_access(&path)?;
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                let child = entry.path();
                if !remove_leaf(&child, entry.file_type()?.is_dir())? {
                    let moved = self
                        .0
                        .join(std::os::unix::fs::DirEntryExt::ino(&entry).to_string());
                    // Moving a directory rewrites its `..` entry, which needs write access.
                    fs::rename(&child, &moved)
                        .or_else(|_| grant_access(&child).and(fs::rename(&child, &moved)))?;
                    pending.push(moved);
                }
            }
            fs::remove_dir(&path)?;
        }
        fs::remove_dir(&self.0)
    }
}

/// Returns the file of a part's stream. It exists once the part has run for a moment and has
/// written to that stream.
pub(crate) fn log_path(logs: &Path, stream: LogStream) -> PathBuf {
    logs.with_extension(match stream {
        LogStream::Stdout => "stdout",
        LogStream::Stderr => "stderr",
    })
}

/// Returns how much of a disk the unused caches and kept projects leave free. It is twice the reserve
/// of jobs.
pub(crate) fn disk_headroom_bytes(disk: &rustix::fs::StatVfs) -> u64 {
    DISK_HEADROOM_BYTES.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 10)
}

/// Gives the owner back the permissions that a job may have removed.
pub(crate) fn grant_access(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(0o700))
}

/// Removes `path` if it exists, even if a job has left unreadable or very deep directories in it.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    for _ in 1..REMOVAL_ATTEMPTS {
        match try_remove_tree(path) {
            // The helpers of a node that has just stopped may be removing their sandboxes below
            // `path`.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::DirectoryNotEmpty
                ) => {}
            removed => return removed,
        }
    }
    try_remove_tree(path)
}

fn try_remove_tree(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => {
            grant_access(path).and_then(|()| PartDir(path.to_owned()).remove())
        }
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes a file or an empty directory. Returns `false` for a directory that is not empty.
fn remove_leaf(path: &Path, is_dir: bool) -> io::Result<bool> {
    match if is_dir {
        fs::remove_dir(path)
    } else {
        fs::remove_file(path)
    } {
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(false),
        removed => removed.map(|()| true),
    }
}
