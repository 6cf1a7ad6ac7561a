//! Privilege separation for a node that runs as root.
//!
//! Even without capabilities, user 0 owns `/etc/shadow` and `/dev/null`. So root starts bubblewrap
//! as an unused user. That user cannot enter the node's directory, so the paths that it needs are
//! first bound below [`STAGE`], in a private mount namespace.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use rustix::fs::{Gid, Mode, OFlags, Uid};
use rustix::thread;

use super::sys;
use crate::enforcement::Confinement;
use crate::protocol::Launch;

/// Debian reserves this ID and systemd leaves it unused. Unlike with `nobody`, no daemon shares it
/// with the jobs.
const JOB_ID: u32 = 65_530;
const STAGE: &str = "/tmp";

/// Returns whether this is the machine's root, rather than user 0 of a rootless container.
fn is_root() -> bool {
    rustix::process::geteuid().is_root()
        && !fs::metadata("/dev/null").is_ok_and(|device| device.uid() != 0)
}

/// Returns the user and group ID of a job, if they differ from the node's.
pub(super) fn separate_id(launch: &Launch) -> Option<u32> {
    (launch.confinement == Confinement::Bubblewrap && is_root()).then_some(JOB_ID)
}

/// Gives a tree to the user `id`. No running job may have write access to it.
pub(super) fn hand_over(dir: &Path, id: u32) -> io::Result<()> {
    let mut pending = vec![dir.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata()?;
        let may_be_a_blob = metadata.is_file() && metadata.nlink() > 1;
        if metadata.uid() != id && !may_be_a_blob {
            lchown(&path, Some(id), Some(id))?;
        }
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                pending.push(entry?.path());
            }
        }
    }
    Ok(())
}

/// The change from root to the job's user.
pub(super) struct UserSwitch {
    id: u32,
    /// The groups that own the job's GPUs.
    groups: Vec<Gid>,
    staged: Vec<PathBuf>,
}

impl UserSwitch {
    pub(super) fn of(launch: &Launch) -> Option<Self> {
        let owners = launch
            .access
            .devices
            .iter()
            .filter_map(|device| Some(device.metadata().ok()?.gid()));
        let groups = owners
            .filter(|group| *group != 0)
            .map(Gid::from_raw)
            .collect();
        Some(Self {
            id: separate_id(launch)?,
            groups,
            staged: Vec::new(),
        })
    }

    /// Returns where the job's user will find `path`.
    pub(super) fn stage(&mut self, path: &Path) -> PathBuf {
        let index = self.staged.len();
        self.staged.push(path.to_owned());
        format!("{STAGE}/{index}").into()
    }

    /// Runs in the child.
    pub(super) fn apply(&self) -> io::Result<()> {
        sys::unshare(libc::CLONE_NEWNS)?;
        sys::mount("none", "/", c"", libc::MS_REC | libc::MS_PRIVATE, "")?;

        // Open the sources first, because the new mount may hide some of them.
        let open = |path| rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        let sources = self
            .staged
            .iter()
            .map(open)
            .collect::<Result<Vec<_>, _>>()?;

        sys::mount("tmpfs", STAGE, c"tmpfs", 0, "")?;
        for (index, source) in sources.iter().map(sys::path_of).enumerate() {
            let target = format!("{STAGE}/{index}");
            let metadata = fs::metadata(&source)?;
            if metadata.is_dir() {
                fs::create_dir(&target)?;
            } else if metadata.is_file() && metadata.mode() & libc::S_IROTH == 0 {
                // The file was granted by name, such as a package manager's configuration, but only
                // root can read it.
                fs::copy(&source, &target)?;
                lchown(&target, Some(self.id), Some(self.id))?;
                continue;
            } else {
                File::create(&target)?;
            }
            sys::mount(&source, &target, c"", libc::MS_BIND | libc::MS_REC, "")?;
        }

        self.change_user()
    }

    /// Runs in a child that has only one thread.
    pub(super) fn change_user(&self) -> io::Result<()> {
        thread::set_thread_groups(&self.groups)?;
        thread::set_thread_gid(Gid::from_raw(self.id))?;
        Ok(thread::set_thread_uid(Uid::from_raw(self.id))?)
    }
}
