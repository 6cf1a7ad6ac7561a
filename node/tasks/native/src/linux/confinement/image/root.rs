//! The root directory of a job with an image: the image, read-only, with some paths of the ordinary
//! sandbox grafted on.
//!
//! A read-only image may lack a mount point, and an overlay needs a newer bubblewrap than many
//! systems have. So each directory on the way to a graft is rebuilt in a tmpfs, with one bind mount
//! for each of its entries.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use super::super::bubblewrap::{HOME_DIR, SCRATCH_DIR, TEMP_DIR, TEMP_DIRS, WORK_DIR};
use super::links::{self, AboveRoot, below};
use crate::linux::files::workspace::Workspace;
use crate::linux::sys;
use crate::protocol::{DATA_DIR, Launch};
use crate::view;

/// Where the ordinary sandbox has the image, and an empty directory for the new root.
pub(in crate::linux) const SOURCE_DIR: &str = "/.image";
pub(in crate::linux) const NEW_ROOT_DIR: &str = "/.root";
/// These directories replace whatever the image has at the same path.
const OWN_DIRS: [&str; 8] = [
    "/dev",
    "/proc",
    "/sys",
    DATA_DIR,
    HOME_DIR,
    SCRATCH_DIR,
    TEMP_DIR,
    WORK_DIR,
];
/// These describe the job's user and network, which the image cannot know.
const HOST_FILES: [&str; 4] = [
    "/etc/group",
    "/etc/hosts",
    "/etc/passwd",
    "/etc/resolv.conf",
];
/// Maximum number of entries in a directory that is rebuilt. Each costs a mount whenever a sandbox
/// starts.
const REBUILT_ENTRIES_MAX: usize = 2_048;
const ROOT_FLAGS: libc::c_ulong = libc::MS_NOSUID | libc::MS_NODEV;

/// The paths of the ordinary sandbox that a job keeps, keyed by their paths in the image.
struct Grafts(BTreeMap<PathBuf, PathBuf>);

/// Runs in init, while it has its capabilities. Replaces the ordinary sandbox with the image.
pub(in crate::linux) fn change_root(
    launch: &Launch,
    drivers: &BTreeMap<String, String>,
    work_dir: &Path,
) -> io::Result<()> {
    let changed = Grafts::of(launch, drivers, work_dir).and_then(|grafts| {
        // The processes of `bwrap` have no seccomp filter, so the image must never become their
        // root.
        sys::unshare(libc::CLONE_NEWNS)?;
        sys::mount("tmpfs", NEW_ROOT_DIR, c"tmpfs", ROOT_FLAGS, "mode=755")?;
        grafts.rebuild(Path::new("/"), true)?;
        // A writable tmpfs would hold memory that we do not measure.
        sys::mount(
            "none",
            NEW_ROOT_DIR,
            c"",
            ROOT_FLAGS | libc::MS_BIND | libc::MS_REMOUNT | libc::MS_RDONLY,
            "",
        )?;
        sys::pivot_root(Path::new(NEW_ROOT_DIR))
    });
    changed.map_err(|error| io::Error::other(format!("cannot mount the image: {error}")))
}

/// Returns the entry of the image at `root` that prevents mounting a working directory at the
/// absolute path `wanted`. That is a non-empty directory that the mount would hide, or a link, a
/// file or a huge directory on the way.
pub(in crate::linux) fn obstacle(root: &Path, wanted: &Path) -> Option<PathBuf> {
    let mut path = PathBuf::new();
    for name in wanted {
        path.push(name);
        let entry = below(root, &path);
        let is_dir = match entry.symlink_metadata() {
            Err(error) if links::is_absent(&error) => return None,
            metadata => metadata.is_ok_and(|metadata| metadata.is_dir()),
        };

        let entries_max = if path == wanted {
            0
        } else {
            REBUILT_ENTRIES_MAX
        };
        let is_small = |mut entries: fs::ReadDir| entries.nth(entries_max).is_none();
        if !is_dir || !fs::read_dir(entry).is_ok_and(is_small) {
            return Some(path);
        }
    }
    None
}

impl Grafts {
    fn of(
        launch: &Launch,
        drivers: &BTreeMap<String, String>,
        work_dir: &Path,
    ) -> io::Result<Self> {
        let own_dirs = OWN_DIRS
            .map(Path::new)
            .into_iter()
            .filter(|dir| dir.is_dir());
        let mut grafts: BTreeMap<_, _> = own_dirs
            .map(|dir| (dir.to_owned(), dir.to_owned()))
            .collect();

        let files = HOST_FILES
            .map(Path::new)
            .into_iter()
            .filter(|file| file.is_file());
        let files = files.map(|path| (path, path.to_owned()));
        let links = launch.links.iter().map(|link| {
            let source = if link.is_data_set() {
                link.mount_point()
            } else {
                link.target.to_path_buf()
            };
            (&*link.target, source)
        });
        let drivers = drivers
            .iter()
            .map(|(destination, source)| (Path::new(destination), PathBuf::from(source)));
        let writable = TEMP_DIRS.map(Path::new).into_iter().chain([work_dir]);
        let writable = writable.map(|dir| (dir, dir.to_owned()));

        for (destination, source) in files.chain(links).chain(drivers).chain(writable) {
            let Some((parent, name)) = destination.parent().zip(destination.file_name()) else {
                continue;
            };
            // The job follows the image's links on the way, such as `/home` to `/var/home`.
            let locate = |path: &Path| {
                if is_own(path) {
                    path.to_owned()
                } else {
                    below(Path::new(SOURCE_DIR), path)
                }
            };
            let parent = links::resolve(parent, AboveRoot::Stay, locate)?;
            grafts.entry(parent.join(name)).or_insert(source);
        }
        Ok(Self(grafts))
    }

    /// Fills the directory `dir` of the new root. `is_in_image` says that the image has it too, as
    /// a real directory.
    fn rebuild(&self, dir: &Path, is_in_image: bool) -> io::Result<()> {
        let below_dir = self
            .0
            .keys()
            .filter_map(|destination| destination.strip_prefix(dir).ok()?.iter().next());
        let grafted: BTreeSet<OsString> = below_dir.map(ToOwned::to_owned).collect();
        if is_in_image {
            copy_entries(dir, &grafted)?;
        }

        for name in grafted {
            let path = dir.join(name);
            let target = below(Path::new(NEW_ROOT_DIR), &path);
            // A graft hides those below it.
            if let Some(source) = self.0.get(&path) {
                if source.parent() == Some(Path::new(DATA_DIR)) {
                    symlink(source, &target)?;
                } else {
                    bind(source, &target)?;
                }
                continue;
            }

            fs::create_dir(target)?;
            let has_dir = || {
                below(Path::new(SOURCE_DIR), &path)
                    .symlink_metadata()
                    .is_ok_and(|entry| entry.is_dir())
            };
            self.rebuild(&path, is_in_image && has_dir())?;
        }
        Ok(())
    }
}

fn is_own(path: &Path) -> bool {
    OWN_DIRS.iter().any(|dir| path.starts_with(dir))
}

/// Makes the entries of the image's directory `dir` appear in the new root.
fn copy_entries(dir: &Path, excluded: &BTreeSet<OsString>) -> io::Result<()> {
    for (count, entry) in fs::read_dir(below(Path::new(SOURCE_DIR), dir))?.enumerate() {
        if count == REBUILT_ENTRIES_MAX {
            return Err(io::Error::other(format!(
                "{dir:?} has more than {REBUILT_ENTRIES_MAX} entries; move some"
            )));
        }
        let entry = entry?;
        if excluded.contains(&entry.file_name()) {
            continue;
        }

        let target = below(Path::new(NEW_ROOT_DIR), dir).join(entry.file_name());
        if entry.file_type()?.is_symlink() {
            symlink(entry.path().read_link()?, target)?;
        } else {
            bind(&entry.path(), &target)?;
        }
    }
    Ok(())
}

fn bind(source: &Path, target: &Path) -> io::Result<()> {
    let metadata = source
        .metadata()
        .map_err(|error| io::Error::other(format!("{source:?}: {error}")))?;
    // The kernel cannot mount a deleted file again, and `bwrap` deletes those that it generates.
    if metadata.is_file() && metadata.nlink() == 0 {
        return fs::copy(source, target).map(drop);
    }
    if metadata.is_dir() {
        fs::create_dir(target)?;
    } else {
        File::create_new(target)?;
    }
    sys::bind(source, target)
}

/// The files of a job with an image, as the helper finds them from outside the sandbox.
pub(in crate::linux) struct View<'a> {
    pub(in crate::linux) launch: &'a Launch,
    pub(in crate::linux) workspace: &'a Workspace,
    pub(in crate::linux) root: &'a Path,
    pub(in crate::linux) drivers: &'a BTreeMap<String, String>,
}

impl View<'_> {
    /// Returns the first of a command's possible paths that exists. Like a shell, it prefers an
    /// executable one.
    pub(in crate::linux) fn find(&self, candidates: Vec<PathBuf>) -> Option<PathBuf> {
        let start_dir = crate::linux::spawn::start_dir(self.launch, &self.workspace.seen_as);
        let mut first_existing = None;
        for candidate in candidates {
            let Some(file) = self.file_of(&start_dir.join(&candidate)) else {
                continue;
            };
            if view::is_executable(&file) {
                return Some(candidate);
            }
            if file.exists() {
                first_existing.get_or_insert(candidate);
            }
        }
        first_existing
    }

    fn file_of(&self, path: &Path) -> Option<PathBuf> {
        if let Some(driver) = path.to_str().and_then(|path| self.drivers.get(path)) {
            return Some(driver.into());
        }
        let real = links::resolve(path, AboveRoot::Stay, |path| self.locate(path)).ok()?;
        Some(self.locate(&real))
    }

    fn locate(&self, path: &Path) -> PathBuf {
        if self
            .launch
            .links
            .iter()
            .any(|link| path.starts_with(&*link.target))
        {
            path.to_owned()
        } else if let Ok(inner) = path
            .strip_prefix(&self.workspace.seen_as)
            .or_else(|_| path.strip_prefix(WORK_DIR))
        {
            self.workspace.dir.work().join(inner)
        } else if let Ok(inner) = path.strip_prefix(HOME_DIR) {
            self.workspace.dir.home().join(inner)
        } else if let Ok(inner) = path.strip_prefix(TEMP_DIR) {
            self.workspace.dir.temp().join(inner)
        } else {
            below(self.root, path)
        }
    }
}
