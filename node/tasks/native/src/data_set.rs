//! Checks of the host's paths: which of them jobs find, and whether a directory is safe and usable
//! as a data set.

use std::collections::VecDeque;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use mesh30k_platform::files::secret_names::has_secret_name;

use crate::enforcement::Confinement;
use crate::protocol::{Access, HostPath};
use crate::view::{self, SYSTEM_DIRS};

/// Adding a data set checks this many entries, those near its top first. Each sandbox applies
/// [`is_public`] to all of them.
const CHECKED_ENTRIES_MAX: usize = 20_000;
/// A data set must neither contain these directories nor lie in them.
const CLOSED_DIRS: [&str; 6] = [
    "/etc",
    "/job",
    "/proc",
    "/run/user",
    "/sys",
    "/usr/local/etc",
];
/// A job has its own version of these directories, so a data set must not contain them.
const REPLACED_DIRS: [&str; 3] = ["/dev/shm", "/tmp", "/var/tmp"];

/// What every job sees of this machine's files. Its methods block.
pub struct JobView {
    pub(crate) confinement: Confinement,
    pub(crate) access: Access,
    pub(crate) search_path: String,
    pub(crate) settings_changed_at: SystemTime,
}

/// The reason why a directory cannot be a data set.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    #[error(
        "it would expose {0:?}, which may hold keys or private files; choose a directory that has \
         only data"
    )]
    Private(PathBuf),
    #[error(
        "jobs could not read {0:?}, because other users cannot; run `chmod a+rX` on it if it is \
         not private"
    )]
    Unreadable(PathBuf),
    #[error(
        "jobs could not follow the link {0:?}; remove it, or choose a directory that also contains \
         its target"
    )]
    Link(PathBuf),
    #[error(
        "{0:?} is a socket, a pipe or a device, through which jobs could reach other programs; \
         remove it"
    )]
    Special(PathBuf),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl JobView {
    /// Returns whether confined jobs find a file, or a directory with content, at an absolute path.
    pub fn finds(&self, path: &Path) -> bool {
        let has_content = |real: PathBuf| {
            real.is_file() || fs::read_dir(real).is_ok_and(|mut it| it.next().is_some())
        };
        view::resolve(Confinement::Landlock, &self.access, path).is_some_and(has_content)
    }

    /// Checks that jobs may and can read the canonical directory `dir`. `key_dirs` are further
    /// private directories. Returns the checked entries that jobs cannot open, relative to `dir`.
    pub fn check_data_set(
        &self,
        dir: &Path,
        key_dirs: &[PathBuf],
    ) -> Result<Vec<PathBuf>, DataDirError> {
        let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
        let private = self
            .access
            .private
            .iter()
            .map(|dir| dir.to_path_buf())
            .filter(|dir| Some(dir) != home.as_ref());
        let closed: Vec<_> = private
            .chain(key_dirs.iter().cloned())
            .chain(CLOSED_DIRS.map(PathBuf::from))
            .collect();

        if let Some(exposed) = exposed_by(dir, &closed, home.as_deref()) {
            return Err(DataDirError::Private(exposed));
        }
        if has_secret_name(dir) {
            return Err(DataDirError::Private(dir.to_owned()));
        }
        if !is_public(dir, &dir.metadata()?) {
            return Err(DataDirError::Unreadable(dir.to_owned()));
        }
        self.check_entries(dir)
    }

    fn check_entries(&self, dir: &Path) -> Result<Vec<PathBuf>, DataDirError> {
        let mut access = self.access.clone();
        access.readable.push(HostPath(dir.to_owned()));
        let mut pending = VecDeque::from([dir.to_owned()]);
        let mut entries_left = CHECKED_ENTRIES_MAX;
        let mut hidden = Vec::new();

        while let Some(path) = pending.pop_front() {
            let metadata = path.symlink_metadata()?;
            if metadata.is_symlink() {
                if path.exists() && view::resolve(self.confinement, &access, &path).is_none() {
                    return Err(DataDirError::Link(path));
                }
            } else if !metadata.is_dir() && !metadata.is_file() {
                return Err(DataDirError::Special(path));
            } else if !is_public(&path, &metadata) {
                hidden.extend(path.strip_prefix(dir).map(Path::to_owned));
            } else if metadata.is_dir() {
                for entry in fs::read_dir(path)?.take(entries_left) {
                    pending.push_back(entry?.path());
                    entries_left -= 1;
                }
            }
        }
        Ok(hidden)
    }
}

/// Returns whether jobs may read an entry of a data set: every user can, and it is not named like a
/// secret.
pub(crate) fn is_public(path: &Path, metadata: &fs::Metadata) -> bool {
    let for_others = if metadata.is_dir() { 0o5 } else { 0o4 };
    metadata.mode() & for_others == for_others && !has_secret_name(path)
}

/// Returns a private directory that `dir` contains or lies in. A data set may lie in the home
/// directory, but not in its hidden directories, except `.cache`.
fn exposed_by(dir: &Path, closed: &[PathBuf], home: Option<&Path>) -> Option<PathBuf> {
    let top_in_home = home.and_then(|home| dir.strip_prefix(home).ok()?.iter().next());
    if top_in_home.is_some_and(|name| name.as_encoded_bytes().starts_with(b".") && name != ".cache")
    {
        return Some(dir.to_owned());
    }

    let closed = closed.iter().map(PathBuf::as_path);
    let mut protected = closed
        .clone()
        .chain(home)
        .chain(REPLACED_DIRS.map(Path::new))
        .chain(SYSTEM_DIRS.map(Path::new));
    let parent = closed.clone().find(|closed| dir.starts_with(closed));
    parent
        .or_else(|| protected.find(|inner| inner.starts_with(dir)))
        .map(Path::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_set_cannot_reach_the_node_or_the_owners_settings() {
        let is_safe = |dir: &str| {
            exposed_by(
                Path::new(dir),
                &["/srv/node".into()],
                Some(Path::new("/home/a")),
            )
            .is_none()
        };
        for dir in [
            "/",
            "/srv",
            "/srv/node",
            "/srv/node/keys",
            "/home",
            "/home/a",
            "/home/a/.ssh",
            "/tmp",
            "/opt",
        ] {
            assert!(!is_safe(dir), "{dir}");
        }
        for dir in [
            "/data",
            "/srv/node2",
            "/home/a/data",
            "/home/a/.cache/huggingface/hub",
            "/tmp/data",
        ] {
            assert!(is_safe(dir), "{dir}");
        }
    }
}
