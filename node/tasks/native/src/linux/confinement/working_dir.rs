//! The path at which a job sees its working directory.
//!
//! A job may ask for the path that it has on its submitter's machine, so that the absolute paths in
//! its arguments and its results hold on both sides. That path is hostile. It is granted only if it
//! neither contains nor lies in anything else that the sandbox shows, so its mount point is always
//! a new directory in the sandbox's root or in the job's `/tmp`.
//!
//! `bwrap` creates only the mount point, and init mounts the directory. `bwrap` runs a shell
//! without seccomp, which must not find a job's files where it looks for libraries.

use std::path::{Path, PathBuf};

use super::bubblewrap::{HOME_DIR, SCRATCH_DIR, TEMP_DIRS, WORK_DIR};
use super::exposure::Exposure;
use super::image;
use crate::enforcement::Confinement;
use crate::protocol::{DATA_DIR, ImageUse, Launch};
use crate::view::SYSTEM_DIRS;

/// What the sandbox itself puts into its root directory, besides [`TEMP_DIRS`].
const OWN_DIRS: [&str; 9] = [
    "/dev",
    "/proc",
    "/sys",
    DATA_DIR,
    HOME_DIR,
    SCRATCH_DIR,
    WORK_DIR,
    image::SOURCE_DIR,
    image::NEW_ROOT_DIR,
];

/// Why a job does not get the path that it has asked for.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("its host does not use bubblewrap")]
    NoNamespaces,
    #[error("its sandbox needs {0:?}")]
    Taken(PathBuf),
    #[error("its image has {0:?}")]
    InImage(PathBuf),
}

/// Checks that a job can see its working directory at `wanted`, which is absolute and has no `..`.
pub(crate) fn check(wanted: &Path, launch: &Launch, exposure: &Exposure) -> Result<(), Obstacle> {
    if launch.confinement != Confinement::Bubblewrap {
        return Err(Obstacle::NoNamespaces);
    }
    if wanted == Path::new(WORK_DIR) {
        return Ok(());
    }

    let targets = launch.links.iter().map(|link| link.target.to_path_buf());
    let taken = exposure.0.keys().cloned().chain(targets);
    check_overlap(wanted, taken)?;

    match &launch.image {
        Some(ImageUse::Run { root, .. }) if below_temp_dir(wanted).is_none() => {
            image::obstacle(root, wanted).map_or(Ok(()), |path| Err(Obstacle::InImage(path)))
        }
        _ => Ok(()),
    }
}

fn check_overlap(wanted: &Path, taken: impl Iterator<Item = PathBuf>) -> Result<(), Obstacle> {
    if let Some(dir) = TEMP_DIRS
        .map(Path::new)
        .into_iter()
        .find(|dir| dir.starts_with(wanted))
    {
        return Err(Obstacle::Taken(dir.to_owned()));
    }

    let fixed = SYSTEM_DIRS.into_iter().chain(OWN_DIRS).map(PathBuf::from);
    for path in fixed.chain(taken) {
        // Both temporary directories show the same files.
        let (left, right) = below_temp_dir(wanted)
            .zip(below_temp_dir(&path))
            .unwrap_or((wanted, &path));
        if left.starts_with(right) || right.starts_with(left) {
            return Err(Obstacle::Taken(path));
        }
    }
    Ok(())
}

fn below_temp_dir(path: &Path) -> Option<&Path> {
    TEMP_DIRS.iter().find_map(|dir| path.strip_prefix(dir).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_neither_covers_nor_enters_anything_else() {
        let is_granted = |wanted: &str| {
            let taken = ["/home/ana/.local/env", "/tmp/data", "/var/tmp/cache"];
            check_overlap(Path::new(wanted), taken.into_iter().map(PathBuf::from)).is_ok()
        };

        for wanted in
            "/home/ana/fit /home/ana/.local/env2 /tmp/fit /var/tmp/fit /var/www /usr2 /jobs"
                .split(' ')
        {
            assert!(is_granted(wanted), "{wanted}");
        }
        for wanted in "/ /home/ana /home/ana/.local/env/lib /tmp /var /var/tmp /var/tmp/data/fit \
            /tmp/cache /usr/src/fit /lib32 /nix /dev/shm/fit /proc/1 /sys/fs /job/fit /.data \
            /.root/a"
            .split(' ')
        {
            assert!(!is_granted(wanted), "{wanted}");
        }
    }
}
