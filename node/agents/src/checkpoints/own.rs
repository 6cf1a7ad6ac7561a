//! Local storage for the checkpoints of this node's agents.
//!
//! A checkpoint is created when an agent is first attached. A missing checkpoint therefore always
//! means that it was lost.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mesh30k_api::agents::{CheckpointRow, LogRow};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::types::{AgentId, Hash, NodeId, TimeMs};
use mesh30k_platform::files::{if_present, set_aside};
use mesh30k_runtime::clock::wall_us;
use mesh30k_runtime::private_file::{self, FileError};
use mesh30k_types::agent_name::AgentName;
use parking_lot::Mutex;
use zeroize::Zeroizing;

use super::encryption::{Content, files};
use super::wire::EncryptedCheckpoint;

/// The checkpoints of this node's agents, in memory and on disk.
///
/// Every write blocks until it is on disk. Clones share the same state.
#[derive(Clone)]
pub struct Checkpoints(Arc<Shared>);

struct Shared {
    folder: PathBuf,
    key: Zeroizing<[u8; 32]>,
    entries: Mutex<BTreeMap<AgentId, Entry>>,
    /// Serialises disk writes. Readers never take this lock.
    writing: Mutex<()>,
}

#[derive(Clone, Default)]
struct Entry {
    version: u64,
    content: Arc<Content>,
    /// The holders that have confirmed storing this version.
    copies: Vec<NodeId>,
}

impl Checkpoints {
    /// Loads the agent checkpoints in `folder`, skipping corrupt files.
    ///
    /// # Errors
    /// The folder or a file cannot be read. Skipping it would replace the checkpoint with an older
    /// replica.
    pub fn open(folder: PathBuf, key: Zeroizing<[u8; 32]>) -> Result<Self, FileError> {
        let mut entries = BTreeMap::new();
        for (agent, _) in files(&folder)? {
            if let Some(sealed) = EncryptedCheckpoint::read(&folder, agent)?
                && let Some(content) = sealed.open(&key, agent)
            {
                entries.insert(
                    agent,
                    Entry {
                        version: sealed.version,
                        content: Arc::new(content),
                        copies: Vec::new(),
                    },
                );
            }
        }
        Ok(Self(Arc::new(Shared {
            folder,
            key,
            entries: Mutex::new(entries),
            writing: Mutex::default(),
        })))
    }

    /// Returns an agent's checkpoint, or `None` if it is lost.
    pub fn content(&self, agent: AgentId) -> Option<Arc<Content>> {
        self.entry(agent).map(|entry| entry.content)
    }

    pub fn rows(&self) -> Vec<CheckpointRow> {
        let agents: Vec<AgentId> = self.0.entries.lock().keys().copied().collect();
        agents
            .into_iter()
            .filter_map(|agent| self.row(agent))
            .collect()
    }

    pub(crate) fn row(&self, agent: AgentId) -> Option<CheckpointRow> {
        let Entry {
            version,
            content,
            copies,
        } = self.entry(agent)?;
        let state_bytes = content.state.len() as u64;
        let state_hash = Hash::of(content.state.as_bytes());
        Some(CheckpointRow {
            agent,
            name: content.name,
            at: TimeMs(version / 1_000),
            state_bytes,
            state_hash,
            copies,
        })
    }

    /// Assigns an agent id to `name`, with an empty state and log.
    pub(crate) fn reset(&self, agent: AgentId, name: AgentName) -> Result<(), FileError> {
        self.change(agent, |_| {
            Some(Content {
                name: Some(name),
                ..Content::default()
            })
        })
        .map(drop)
    }

    /// Like [`Self::reset`], but takes over any state that `name` has under another id. A fork of
    /// the ledger may have reverted that id's registration.
    pub(crate) fn assign(&self, agent: AgentId, name: AgentName) -> Result<(), FileError> {
        let has_state =
            |entry: &Entry| entry.content.name == Some(name) && !entry.content.state.is_empty();
        let previous = self
            .0
            .entries
            .lock()
            .iter()
            .find(|(_, it)| has_state(it))
            .map(|(id, it)| (*id, Arc::clone(&it.content)));
        let Some((old, content)) = previous else {
            return self.reset(agent, name);
        };
        if old != agent {
            self.change(agent, |_| Some(Content::clone(&content)))?;
            self.change(old, |_| Some(Content::default()))?;
        }
        Ok(())
    }

    /// Returns whether `name` can get this id without erasing the state of another agent.
    pub(crate) fn is_free_for(&self, agent: AgentId, name: AgentName) -> bool {
        self.content(agent)
            .is_none_or(|content| content.state.is_empty() || content.name == Some(name))
    }

    /// Returns the `agents` whose checkpoints have no name. A subscriber without a checkpoint may
    /// take only such an id.
    pub(crate) fn unnamed(&self, mut agents: BTreeSet<AgentId>) -> BTreeSet<AgentId> {
        agents.retain(|agent| {
            self.content(*agent)
                .is_none_or(|content| content.name.is_none())
        });
        agents
    }

    /// Saves `state` if `is_allowed` returns `true`. The callback runs under the write lock.
    /// Returns whether the state was saved.
    pub(crate) fn set_state(
        &self,
        agent: AgentId,
        state: String,
        is_allowed: impl Fn() -> bool,
    ) -> Result<bool, FileError> {
        self.change(agent, |old| {
            old.filter(|_| is_allowed()).map(|old| Content {
                name: old.name,
                state,
                log: old.log.clone(),
            })
        })
    }

    /// Saves the agent's log in its checkpoint. Returns the encrypted checkpoint to replicate, and
    /// whether the file on disk was damaged and had to be rewritten.
    ///
    /// Returns `None` if the checkpoint is lost.
    pub(crate) fn save(
        &self,
        agent: AgentId,
        log: Vec<LogRow>,
    ) -> Result<Option<(EncryptedCheckpoint, bool)>, FileError> {
        let _write_guard = self.0.writing.lock();
        let Some(entry) = self.entry(agent) else {
            return Ok(None);
        };

        let file = match EncryptedCheckpoint::read(&self.0.folder, agent) {
            Ok(Some(file)) if file.version == entry.version => Some(file),
            // The newest version is in memory, so rewriting an unreadable file loses nothing.
            Ok(_) | Err(_) => None,
        };
        let is_damaged = file.is_none();

        let sealed = if log.is_empty() || log == entry.content.log {
            match file {
                Some(file) => file,
                None => self.write(agent, entry.version, entry.content)?,
            }
        } else {
            self.write(
                agent,
                next_version(entry.version),
                Arc::new(Content {
                    log,
                    ..Content::clone(&entry.content)
                }),
            )?
        };
        Ok(Some((sealed, is_damaged)))
    }

    /// Returns whether the log is saved and the checkpoint has at least `copies` replicas.
    pub(crate) fn is_settled(&self, agent: AgentId, log: &[LogRow], copies: usize) -> bool {
        self.entry(agent).is_some_and(|it| {
            it.copies.len() >= copies && (log.is_empty() || it.content.log == log)
        })
    }

    pub(crate) fn unseal(&self, agent: AgentId, copy: &EncryptedCheckpoint) -> Option<Content> {
        copy.open(&self.0.key, agent)
    }

    /// Returns the `lost` agent that had `name`, according to the restored backup in `replica_dir`.
    pub(crate) fn find_in_backup(
        &self,
        replica_dir: &Path,
        lost: &[AgentId],
        name: AgentName,
    ) -> Result<Option<AgentId>, FileError> {
        for &agent in lost {
            let content = EncryptedCheckpoint::read(replica_dir, agent)?
                .and_then(|copy| self.unseal(agent, &copy));
            if content.is_some_and(|content| content.name == Some(name)) {
                return Ok(Some(agent));
            }
        }
        Ok(None)
    }

    /// Restores a lost checkpoint from a replica. Does nothing and returns `false` if a local
    /// checkpoint exists by now.
    pub(crate) fn restore(
        &self,
        agent: AgentId,
        version: u64,
        content: Content,
    ) -> Result<bool, FileError> {
        let _write_guard = self.0.writing.lock();
        if self.entry(agent).is_some() {
            return Ok(false);
        }
        self.write(agent, next_version(version), Arc::new(content))
            .map(|_| true)
    }

    pub(crate) fn set_copies(&self, agent: AgentId, version: u64, copies: Vec<NodeId>) {
        if let Some(entry) = self
            .0
            .entries
            .lock()
            .get_mut(&agent)
            .filter(|entry| entry.version == version)
        {
            entry.copies = copies;
        }
    }

    fn change(
        &self,
        agent: AgentId,
        make: impl FnOnce(Option<&Content>) -> Option<Content>,
    ) -> Result<bool, FileError> {
        let _write_guard = self.0.writing.lock();
        let old = self.entry(agent);
        let Some(content) = make(old.as_ref().map(|old| &*old.content)) else {
            return Ok(false);
        };
        self.write(
            agent,
            next_version(old.map_or(0, |old| old.version)),
            Arc::new(content),
        )
        .map(|_| true)
    }

    fn write(
        &self,
        agent: AgentId,
        version: u64,
        content: Arc<Content>,
    ) -> Result<EncryptedCheckpoint, FileError> {
        let path = self.0.folder.join(agent.to_string());
        let sealed = EncryptedCheckpoint::seal(&self.0.key, agent, version, &content);
        let sealed = sealed.map_err(|source| FileError::unwritten(&path, source))?;

        // A file without an entry could not be read or decrypted, and may be newer than any replica.
        if self.entry(agent).is_none() {
            if_present(set_aside(&path)).map_err(|source| FileError::unwritten(&path, source))?;
        }

        private_file::replace(&path, &encode(&sealed))?;
        self.0.entries.lock().insert(
            agent,
            Entry {
                version,
                content,
                copies: Vec::new(),
            },
        );
        Ok(sealed)
    }

    fn entry(&self, agent: AgentId) -> Option<Entry> {
        self.0.entries.lock().get(&agent).cloned()
    }
}

/// Returns a higher version. It is at least the wall clock in microseconds, so it doubles as a
/// timestamp.
fn next_version(version: u64) -> u64 {
    version.saturating_add(1).max(wall_us().unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_checkpoint_does_not_count_as_lost() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir(folder.path().join("7")).unwrap();
        assert!(Checkpoints::open(folder.path().to_owned(), Zeroizing::new([1; 32])).is_err());
        assert!(Checkpoints::open(folder.path().join("missing"), Zeroizing::new([1; 32])).is_ok());
    }

    #[test]
    fn corrupt_checkpoint_is_not_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("7"), "garbage").unwrap();
        let own = Checkpoints::open(folder.path().to_owned(), Zeroizing::new([1; 32])).unwrap();
        assert!(own.restore(AgentId(7), 1, Content::default()).unwrap());
        own.reset(AgentId(7), "poet".parse().unwrap()).unwrap();

        let kept = std::fs::read(folder.path().join("7.damaged")).unwrap();
        assert_eq!(kept, b"garbage");
        assert_eq!(folder.path().read_dir().unwrap().count(), 2);
    }

    #[test]
    fn backup_names_a_checkpoint_that_is_not_restored_yet() {
        let backup = tempfile::tempdir().unwrap();
        let open = |folder: PathBuf| Checkpoints::open(folder, Zeroizing::new([1; 32])).unwrap();
        let original = open(backup.path().to_owned());
        original.reset(AgentId(6), "poet".parse().unwrap()).unwrap();
        original
            .reset(AgentId(7), "tally".parse().unwrap())
            .unwrap();
        let restored = open(backup.path().join("own"));
        let lost = [AgentId(5), AgentId(6), AgentId(7)];
        let find = |name: &str| {
            restored
                .find_in_backup(backup.path(), &lost, name.parse().unwrap())
                .unwrap()
        };
        assert_eq!([find("tally"), find("other")], [Some(AgentId(7)), None]);
    }

    #[test]
    fn state_follows_its_name_to_a_new_id() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Checkpoints::open(folder.path().to_owned(), Zeroizing::new([1; 32])).unwrap();
        let own = open();
        let tally: AgentName = "tally".parse().unwrap();
        let poet: AgentName = "poet".parse().unwrap();
        own.assign(AgentId(5), tally).unwrap();
        assert!(
            own.set_state(AgentId(5), "III".to_owned(), || true)
                .unwrap()
        );
        assert!(own.is_free_for(AgentId(5), tally) && !own.is_free_for(AgentId(5), poet));
        for agent in [AgentId(5), AgentId(6)] {
            own.assign(agent, tally).unwrap();
            assert_eq!(open().content(agent).unwrap().state, "III");
        }
        assert_eq!(*open().content(AgentId(5)).unwrap(), Content::default());
    }

    #[test]
    fn subscriber_does_not_get_the_id_of_a_named_checkpoint() {
        let folder = tempfile::tempdir().unwrap();
        let own = Checkpoints::open(folder.path().to_owned(), Zeroizing::new([1; 32])).unwrap();
        own.reset(AgentId(5), "tally".parse().unwrap()).unwrap();
        assert_eq!(
            own.unnamed(BTreeSet::from([AgentId(5), AgentId(6)])),
            BTreeSet::from([AgentId(6)])
        );
    }

    #[test]
    fn only_acknowledged_state_survives_restart() {
        let folder = tempfile::tempdir().unwrap();
        let agent = AgentId(7);
        let open = || Checkpoints::open(folder.path().to_owned(), Zeroizing::new([1; 32])).unwrap();
        let own = open();
        assert!(
            !own.set_state(agent, "while lost".to_owned(), || true)
                .unwrap()
        );
        own.reset(agent, "poet".parse().unwrap()).unwrap();
        assert!(own.set_state(agent, "kept".to_owned(), || true).unwrap());
        assert!(
            !own.set_state(agent, "without a lease".to_owned(), || false)
                .unwrap()
        );
        assert!(!own.restore(agent, 0, Content::default()).unwrap());
        assert_eq!(open().content(agent).unwrap().state, "kept");

        std::fs::write(folder.path().join("7"), "rot").unwrap();
        assert_eq!(open().content(agent), None);
        assert_eq!(
            [(); 2].map(|()| own.save(agent, Vec::new()).unwrap().unwrap().1),
            [true, false]
        );
        assert_eq!(open().content(agent).unwrap().state, "kept");
    }
}
