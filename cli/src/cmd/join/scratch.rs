//! The directory of a temporary member. Each run has its own, so one command line works many times
//! on one machine.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use mesh30k_home::config::datadir::{self, DataDirError, DirLock};
use mesh30k_terminal::sentence;
use rustix::process::geteuid;

use crate::claim::Claim;
use crate::joined::JoinedNode;
use crate::node_dir::NodeDir;
use crate::output::note;

const PREFIX: &str = "mesh30k-temporary-";
const NODE: &str = "node";

/// A directory that is deleted on drop. If the process is killed, the next temporary member of this
/// machine deletes it.
pub(super) struct ScratchDir {
    root: PathBuf,
    pub(super) folder: NodeDir,
    /// Lock on `root`. Unlike the node's own lock, it is also held while the machine applies for
    /// membership.
    lock: Option<DirLock>,
}

impl ScratchDir {
    /// Takes over the directory around `data_dir` after a restart in place, so that the member
    /// keeps its keys. Returns `None` unless that is a temporary member's directory.
    pub(super) fn resume(data_dir: &Path) -> Result<Option<Self>> {
        let Some(root) = root_of(data_dir).filter(|root| root.is_dir()) else {
            return Ok(None);
        };
        let lock = datadir::lock(root)?;
        let folder = NodeDir::at(&root.join(NODE))?;
        Ok(Some(Self {
            root: root.to_owned(),
            folder,
            lock: Some(lock),
        }))
    }

    /// Creates a directory in `parent`, and deletes those that killed members have left there.
    pub(super) fn create(parent: &Path) -> Result<Self> {
        let advice = || {
            format!(
                "cannot create a directory in {}; set TMPDIR or --dir",
                parent.display()
            )
        };
        fs::create_dir_all(parent).with_context(advice)?;

        let private = Permissions::from_mode(0o700);
        let made = tempfile::Builder::new()
            .prefix(PREFIX)
            .permissions(private)
            .tempdir_in(parent);
        let root = made.with_context(advice)?.keep();
        let lock = datadir::lock(&root)?;
        let folder = NodeDir::at(&root.join(NODE))?;

        warn_of_leftovers(sweep(parent));
        Ok(Self {
            root,
            folder,
            lock: Some(lock),
        })
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        warn_of_leftovers(JoinedNode::forget(&self.folder));
        if let Some(lock) = self.lock.take() {
            warn_of_leftovers(delete(&self.root, lock));
        }
    }
}

fn root_of(data_dir: &Path) -> Option<&Path> {
    let root = data_dir.parent()?;
    let has_prefix = root.file_name()?.to_string_lossy().starts_with(PREFIX);
    (has_prefix && data_dir.ends_with(NODE)).then_some(root)
}

fn sweep(parent: &Path) -> Result<()> {
    for entry in fs::read_dir(parent).with_context(|| format!("listing {}", parent.display()))? {
        let entry = entry?;
        let is_own = entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry
                .metadata()
                .is_ok_and(|found| found.is_dir() && found.uid() == geteuid().as_raw());
        if is_own {
            warn_of_leftovers(delete_if_abandoned(&entry.path()));
        }
    }
    Ok(())
}

fn delete_if_abandoned(root: &Path) -> Result<()> {
    // Without a claim, the owner may not have taken the lock yet. Another machine's lock may not be
    // visible here. In both cases, the directory may still be in use.
    let folder = NodeDir::at(&root.join(NODE))?;
    if !Claim::of(&folder)?
        .is_some_and(|claim| claim.machine.is_this() || claim.is_transferable(&folder))
    {
        return Ok(());
    }
    match datadir::lock(root) {
        Ok(lock) => delete(root, lock).and_then(|()| JoinedNode::forget(&folder)),
        Err(DataDirError::InUse { .. }) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn delete(root: &Path, lock: DirLock) -> Result<()> {
    let remove = |dir: &Path| {
        mesh30k_native::remove_tree(dir).with_context(|| format!("deleting {}", dir.display()))
    };
    remove(&root.join(NODE))?;
    // NFS cannot delete a directory that has an open file.
    drop(lock);
    remove(root)
}

fn warn_of_leftovers(cleanup: Result<()>) {
    if let Err(error) = cleanup {
        note(format_args!(
            "Warning: files of a temporary member may remain ({}).",
            sentence(&error)
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_scratch_directory_is_resumed() {
        let root = Path::new("/tmp/mesh30k-temporary-x");
        assert_eq!(root_of(&root.join("node/.")), Some(root));
        assert_eq!(root_of(&root.join("other")), None);
        assert_eq!(root_of(Path::new("/home/ana/node")), None);
    }
}
