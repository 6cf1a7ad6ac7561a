//! The part of the host's file system that a job can read, and the lookup of commands in it.

use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use crate::enforcement::Confinement;
use crate::protocol::{Access, HostPath};

/// The directories that every job can read, where they exist.
pub(crate) const SYSTEM_DIRS: [&str; 10] = [
    "/usr",
    "/bin",
    "/sbin",
    "/lib",
    "/lib32",
    "/lib64",
    "/etc",
    "/opt",
    "/nix/store",
    "/sys/devices/system",
];
pub(crate) const STANDARD_PATH: &str = "/usr/local/bin:/usr/bin:/bin";
/// The kernel follows this many symbolic links in one path.
const LINKS_MAX: u32 = 40;

/// Returns whether a job can read `path`. The closest parent that is readable or private decides.
pub(crate) fn is_visible(confinement: Confinement, access: &Access, path: &Path) -> bool {
    let depth = |dir: &Path| path.starts_with(dir).then(|| dir.components().count());
    let readable_depth = granted_dirs(access).filter_map(depth).max();
    let private_depth = access.private.iter().filter_map(|dir| depth(dir)).max();
    confinement == Confinement::Unconfined || readable_depth > private_depth
}

/// Returns the directories that a job may read or write, including the system's.
fn granted_dirs(access: &Access) -> impl Iterator<Item = &Path> {
    let granted = access.readable.iter().chain(&access.writable);
    granted.map(|dir| &**dir).chain(SYSTEM_DIRS.map(Path::new))
}

/// Returns the canonical form of an absolute path, if a job can see its target and every step on
/// the way.
///
/// Unlike with `canonicalize`, the result does not tell whether a hidden directory exists.
pub(crate) fn resolve(confinement: Confinement, access: &Access, path: &Path) -> Option<PathBuf> {
    let targets = access
        .readable
        .iter()
        .chain(&access.writable)
        .filter_map(|dir| dir.canonicalize().ok());
    let readable = targets
        .map(HostPath)
        .chain(access.readable.iter().cloned())
        .collect();
    let access = Access {
        readable,
        ..access.clone()
    };

    let mut pending: Vec<_> = path.iter().rev().map(OsStr::to_os_string).collect();
    let mut real = PathBuf::new();
    let mut links_left = LINKS_MAX;
    while let Some(name) = pending.pop() {
        if name == ".." {
            real.pop();
        } else if name != "." {
            real.push(name);
        }

        // A job knows the parents of a granted directory, even if it cannot list them.
        let is_parent = granted_dirs(&access).any(|dir| dir.starts_with(&real));
        if !is_parent && !is_visible(confinement, &access, &real) {
            return None;
        }

        if real.symlink_metadata().ok()?.is_symlink() {
            links_left = links_left.checked_sub(1)?;
            pending.extend(real.read_link().ok()?.iter().rev().map(OsStr::to_os_string));
            real.pop();
        }
    }
    is_visible(confinement, &access, &real).then_some(real)
}

/// Returns the `PATH` of jobs: the node's own as far as they can see it, then the owner's extra
/// directories.
pub(crate) fn search_path(confinement: Confinement, access: &Access) -> String {
    let inherited = std::env::var_os("PATH");
    let extra = access
        .readable
        .iter()
        .flat_map(|dir| [dir.join("bin"), dir.to_path_buf()]);
    let candidates = inherited
        .iter()
        .flat_map(std::env::split_paths)
        .chain(extra);

    let mut dirs = Vec::new();
    for dir in candidates.chain(std::env::split_paths(STANDARD_PATH)) {
        let text = dir.to_string_lossy().into_owned();
        if dir.is_absolute()
            && dir.is_dir()
            && is_visible(confinement, access, &dir)
            && !dirs.contains(&text)
        {
            dirs.push(text);
        }
    }
    dirs.join(":")
}

/// Returns the executable files that `command` could name, in the order in which a shell tries
/// them.
pub(crate) fn executables(command: &str, search_path: &str) -> impl Iterator<Item = PathBuf> {
    std::env::split_paths(search_path)
        .map(move |dir| dir.join(command))
        .filter(|path| is_executable(path))
}

pub(crate) fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}
