//! Path resolution inside an image, whose absolute links start at its own root directory.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

/// The kernel follows this many symbolic links in one path.
const LINKS_MAX: u32 = 40;

/// What `..` means in the root directory.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AboveRoot {
    /// The root directory itself, as for the kernel.
    Stay,
    /// An error of the kind `InvalidData`.
    Fail,
}

/// Returns the absolute path without links that `path` means in the image. Its last names need not
/// exist.
///
/// `locate` maps an absolute path of the image to the path at which this process finds it. In its
/// argument, only the last component can be a link.
pub(super) fn resolve(
    path: &Path,
    above_root: AboveRoot,
    locate: impl Fn(&Path) -> PathBuf,
) -> io::Result<PathBuf> {
    let mut pending: Vec<_> = path.iter().rev().map(OsStr::to_os_string).collect();
    let mut real = PathBuf::from("/");
    let mut links_left = LINKS_MAX;
    while let Some(name) = pending.pop() {
        if name == "." {
            continue;
        }
        if name == ".." {
            if !real.pop() && above_root == AboveRoot::Fail {
                return Err(io::Error::new(
                    ErrorKind::InvalidData,
                    "a link on its path leads out of the image",
                ));
            }
            continue;
        }

        // The name `/` starts again at the root.
        real.push(name);
        match locate(&real).read_link() {
            Ok(target) => {
                links_left = links_left.checked_sub(1).ok_or(Errno::LOOP)?;
                pending.extend(target.iter().rev().map(OsStr::to_os_string));
                real.pop();
            }
            // It is not a link, or does not exist.
            Err(error) if error.kind() == ErrorKind::InvalidInput || is_absent(&error) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(real)
}

/// Returns the location of the absolute `path` in a tree whose root is `dir`.
pub(super) fn below(dir: &Path, path: &Path) -> PathBuf {
    dir.join(path.strip_prefix("/").unwrap_or(path))
}

pub(super) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}
