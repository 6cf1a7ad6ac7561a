//! Selects the files of a backup. A file is included unless a rule leaves it out, so no new feature
//! is forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use mesh30k_agents::checkpoints::{Checkpoints, OWN_CHECKPOINT_DIR, REPLICA_DIR};
use mesh30k_home::config::datadir::{
    CONFIG_FILE, GENESIS_FILE, LOG_FILE, PREVIOUS_LOG_FILE, UNUSED_TOKENS_DIR,
};
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_platform::files::{DAMAGED_SUFFIX, TEMPORARY_SUFFIX, if_present, spare};
use mesh30k_runtime::losses;

use super::archive::ArchiveWriter;
use crate::data_format::MARKER_PREFIX;

const LEFT_OUT: &[&str] = &[
    // Added in another form.
    CONFIG_FILE,
    GENESIS_FILE,
    "db",
    mesh30k_home::store::DIR,
    mesh30k_home::store::MARK_FILE,
    spare::DIR,
    // Valid only for the original directory.
    "db.new",
    "db_made",
    "lock",
    LOG_FILE,
    PREVIOUS_LOG_FILE,
    losses::FILE,
    "lost+found",
    "machine.json",
    mesh30k_models::calls::tunnel::SOCKETS_DIR,
    // Caches, and the data of other nodes.
    "blobs/replicas.json",
    "caches",
    "compiled",
    "environments",
    "jobs",
    REPLICA_DIR,
    // Short-lived secrets.
    "attached/logins.json",
    "attached/owner.token",
    "tasks/secrets",
    UNUSED_TOKENS_DIR,
];

/// Users choose the file names in these directories, so no file there is left out because of its
/// name.
const USER_FOLDERS: [&str; 2] = ["attached/contexts", "plans/folders"];

/// The files of a data directory that belong in a backup.
pub struct Selection<'a> {
    pub dir: &'a Path,
    /// The intact content of the damaged files, by relative path.
    pub replacements: BTreeMap<PathBuf, Vec<u8>>,
    /// The result of [`unadopted_checkpoints`].
    pub unadopted: BTreeSet<PathBuf>,
}

/// Returns the file names of the node's own checkpoints that exist only in the replica directory.
/// That is the case after a restore, until the node has caught up. They are recognised because only
/// they can be decrypted with the node's key.
pub fn unadopted_checkpoints(dir: &Path, identity: &NodeIdentity) -> Result<BTreeSet<PathBuf>> {
    let open = |folder: &str| Checkpoints::open(dir.join(folder), identity.checkpoint_key());
    let own = open(OWN_CHECKPOINT_DIR)?;
    let agents = open(REPLICA_DIR)?.rows().into_iter().map(|row| row.agent);
    Ok(agents
        .filter(|agent| own.content(*agent).is_none())
        .map(|agent| PathBuf::from(agent.to_string()))
        .collect())
}

impl Selection<'_> {
    /// Adds the files below `folder`, which is relative to the data directory. Calls `on_omitted`
    /// for each link or special file that it leaves out.
    pub fn add_tree(
        &self,
        archive: &mut ArchiveWriter<impl Write>,
        folder: &Path,
        on_omitted: &impl Fn(&Path),
    ) -> Result<()> {
        let listing = || format!("listing {}", self.dir.join(folder).display());
        for entry in if_present(fs::read_dir(self.dir.join(folder)))
            .with_context(listing)?
            .into_iter()
            .flatten()
        {
            let entry = entry.with_context(listing)?;
            let name = folder.join(entry.file_name());
            let Some(stored_as) = self.stored_as(&name) else {
                continue;
            };

            let path = entry.path();
            // Follow links in the top two levels, where the owner may have linked parts of the
            // directory. Deeper links may come from a task.
            let metadata = if name.components().count() <= 2 {
                path.metadata()
            } else {
                path.symlink_metadata()
            };

            match if_present(metadata).with_context(listing)? {
                _ if self.replacements.contains_key(&name) => {}
                // Skip a checkpoint that the node has adopted during the backup. `add_unadopted`
                // adds it, and each name may appear only once.
                _ if name
                    .strip_prefix(OWN_CHECKPOINT_DIR)
                    .is_ok_and(|agent| self.unadopted.contains(agent)) => {}
                Some(metadata) if metadata.is_file() => archive.add_file(&stored_as, &path)?,
                // Skip the directories in `blobs`, one for each node. The caller adds this node's.
                Some(metadata) if metadata.is_dir() && folder == Path::new("blobs") => {}
                Some(metadata) if metadata.is_dir() => {
                    archive.add_directory(&stored_as)?;
                    self.add_tree(archive, &name, on_omitted)?;
                }
                Some(_) => on_omitted(&path),
                None => {}
            }
        }
        Ok(())
    }

    /// Adds the spare copies of the damaged files, which [`Self::add_tree`] skips. Calls
    /// `on_replaced` with the name of each.
    pub fn add_replacements(
        &self,
        archive: &mut ArchiveWriter<impl Write>,
        on_replaced: impl Fn(&Path),
    ) -> Result<()> {
        for (name, content) in &self.replacements {
            let Some(stored_as) = self.stored_as(name) else {
                continue;
            };
            on_replaced(name);
            let mut file = archive.begin_file(&stored_as, false)?;
            file.write_all(content)?;
            file.flush()?;
        }
        Ok(())
    }

    /// Adds the node's own checkpoints from among the replicas, which [`Self::add_tree`] skips.
    pub fn add_unadopted(&self, archive: &mut ArchiveWriter<impl Write>) -> Result<()> {
        for agent in &self.unadopted {
            if !self
                .replacements
                .contains_key(&Path::new(OWN_CHECKPOINT_DIR).join(agent))
            {
                let name = Path::new(REPLICA_DIR).join(agent);
                archive.add_file(&name, &self.dir.join(&name))?;
            }
        }
        Ok(())
    }

    /// Returns the name of a file in the backup, or `None` if it is left out.
    fn stored_as(&self, name: &Path) -> Option<PathBuf> {
        let text = name.to_string_lossy().into_owned();
        if USER_FOLDERS.iter().any(|folder| name.starts_with(folder)) {
            return Some(name.to_owned());
        }

        let is_left_out = LEFT_OUT.contains(&text.as_str())
            || ["abandoned-", "recover-", "signlog", MARKER_PREFIX]
                .iter()
                .any(|prefix| text.starts_with(*prefix))
            || [TEMPORARY_SUFFIX, DAMAGED_SUFFIX]
                .iter()
                .any(|suffix| text.ends_with(*suffix))
            || (!text.contains('/')
                && [".backup", ".log"]
                    .iter()
                    .any(|suffix| text.ends_with(*suffix)));
        if is_left_out {
            return None;
        }

        // Store the node's own checkpoints as replicas. The restored node compares them with the
        // replicas on other nodes, and uses the newest.
        match name.strip_prefix(OWN_CHECKPOINT_DIR) {
            Ok(agent) => Some(Path::new(REPLICA_DIR).join(agent)),
            Err(_) => Some(name.to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_has_user_data_but_no_voting_history() {
        let stored = |name: &str| {
            Selection {
                dir: Path::new(""),
                replacements: BTreeMap::new(),
                unadopted: BTreeSet::new(),
            }
            .stored_as(Path::new(name))
        };
        for name in [
            "attached/tokens.json",
            "plans/stored/a.plan",
            "plans/folders/a/b.log",
        ] {
            assert_eq!(stored(name), Some(PathBuf::from(name)));
        }
        for name in [
            "attached/contexts/a/cells.damaged",
            "plans/folders/a/1.part",
        ] {
            assert_eq!(stored(name), Some(PathBuf::from(name)));
        }
        for name in [
            "signlog",
            "db",
            "db.damaged",
            "db.2.damaged",
            "tasks/secrets",
            "store",
            "store.synced",
            "old.backup",
        ] {
            assert_eq!(stored(name), None);
        }
        assert!(stored("keys/validator.key").is_some());
        assert_eq!(
            stored("checkpoints/own/7"),
            Some(PathBuf::from("checkpoints/held/7"))
        );
    }
}
