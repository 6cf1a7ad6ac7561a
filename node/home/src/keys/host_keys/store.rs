//! On-disk storage of a host's key generations.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use mesh30k_ledger::keys::{PublicKey, SecretKey};
use mesh30k_ledger::types::TimeMs;
use mesh30k_platform::files::Access;
use parking_lot::RwLock;
use zeroize::Zeroizing;

use super::Generation;
use crate::keys::identity::{ACCOUNT_KEY_FILE, IdentityError, new_seed_text, read_seed};

/// Maximum number of generations, enough for monthly rotation over eighty years.
const GENERATIONS_MAX: usize = 1_000;

/// All generations of a host's keys. Generation 2 is stored in `host-2.key`, and so on. Key files
/// are never modified or removed.
pub struct HostKeys {
    dir: PathBuf,
    first: Arc<Generation>,
    /// Generation 2 and all later generations, oldest first.
    later: RwLock<Vec<Arc<Generation>>>,
}

impl HostKeys {
    /// Loads the generations in `dir`. The first generation uses the node's account seed.
    ///
    /// # Errors
    /// Same as [`Self::reload`].
    pub(crate) fn open(
        dir: &Path,
        account_seed: &Zeroizing<[u8; 32]>,
    ) -> Result<Self, IdentityError> {
        let first = Generation::new(
            1,
            made_at(&dir.join(ACCOUNT_KEY_FILE))?,
            account_seed.clone(),
        );
        let keys = Self {
            dir: dir.to_owned(),
            first: Arc::new(first),
            later: RwLock::default(),
        };
        keys.reload()?;
        Ok(keys)
    }

    /// Loads generations created since the last load, possibly by another process.
    ///
    /// # Errors
    /// Returns an [`IdentityError`] if a file is unreadable or damaged, or if there are too many
    /// files.
    pub fn reload(&self) -> Result<(), IdentityError> {
        let mut later = self.later.write();
        let newest_loaded = later.last().map_or(1, |newest| newest.number());
        for number in self
            .numbers()?
            .into_iter()
            .filter(|number| *number > newest_loaded)
        {
            let path = self.path(number);
            later.push(Arc::new(Generation::new(
                number,
                made_at(&path)?,
                read_seed(&path)?,
            )));
        }
        Ok(())
    }

    /// Returns all generations, newest first.
    pub fn all(&self) -> Vec<Arc<Generation>> {
        let later = self.later.read();
        later
            .iter()
            .rev()
            .chain([&self.first])
            .map(Arc::clone)
            .collect()
    }

    /// Returns the newest generation. It may not be registered on the ledger yet.
    pub fn newest(&self) -> Arc<Generation> {
        let later = self.later.read();
        Arc::clone(later.last().unwrap_or(&self.first))
    }

    /// Returns the host key that matches `public`, from any generation.
    pub fn host(&self, public: &PublicKey) -> Option<SecretKey> {
        self.all()
            .iter()
            .map(|generation| generation.host())
            .find(|key| key.public() == *public)
    }

    /// Creates the next generation and writes it durably to disk. This does not activate it.
    ///
    /// # Errors
    /// Same as [`Self::reload`]. Also fails if the file cannot be written.
    pub fn renew(&self) -> Result<Arc<Generation>, IdentityError> {
        self.reload()?;

        let path = self.path(self.newest().number().saturating_add(1));
        let io = |source| IdentityError::Io {
            path: path.clone(),
            action: "creating",
            source,
        };
        match mesh30k_platform::files::create(&path, new_seed_text()?.as_bytes(), Access::Owner) {
            // Another process created this generation concurrently, so use its file.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            created => created.map_err(io)?,
        }
        mesh30k_platform::files::spare::refresh(&path).map_err(io)?;
        self.reload()?;
        Ok(self.newest())
    }

    fn path(&self, number: u32) -> PathBuf {
        self.dir.join(format!("host-{number}.key"))
    }

    /// Returns the generation numbers of the existing files, in ascending order.
    fn numbers(&self) -> Result<Vec<u32>, IdentityError> {
        let io = |source| IdentityError::Io {
            path: self.dir.clone(),
            action: "listing",
            source,
        };

        let mut numbers = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(io)? {
            let name = entry.map_err(io)?.file_name();
            let number = name
                .to_str()
                .and_then(|name| name.strip_prefix("host-")?.strip_suffix(".key"));
            numbers.extend(number.and_then(|number| number.parse::<u32>().ok()));
        }

        if numbers.len() > GENERATIONS_MAX {
            return Err(IdentityError::TooMany {
                dir: self.dir.clone(),
                limit: GENERATIONS_MAX,
            });
        }
        numbers.sort_unstable();
        Ok(numbers)
    }
}

/// Returns a file's modification time.
fn made_at(path: &Path) -> Result<TimeMs, IdentityError> {
    let io = |source| IdentityError::Io {
        path: path.to_owned(),
        action: "reading",
        source,
    };
    let written = fs::metadata(path)
        .and_then(|data| data.modified())
        .map_err(io)?;
    let since = written.duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(TimeMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::identity::NodeIdentity;

    fn identity(dir: &Path) -> NodeIdentity {
        NodeIdentity::load_or_create(dir).unwrap()
    }

    #[test]
    fn rotation_keeps_account_key_and_old_generations() {
        let dir = tempfile::tempdir().unwrap();
        let node = identity(dir.path());
        let keys = node.host_keys();
        let first = keys.newest();
        assert_eq!(
            (first.number(), first.host().public()),
            (1, node.account().public())
        );
        // `other` simulates a second process that loaded the keys before the rotation.
        let other = identity(dir.path());
        let second = keys.renew().unwrap();
        assert_eq!(second.number(), 2);
        assert_ne!(first.host().public(), second.host().public());
        assert_ne!(first.agent(0).public(), second.agent(0).public());
        assert!(
            other.host_keys().host(&second.host().public()).is_none(),
            "it has not looked yet"
        );
        assert_eq!(other.host_keys().renew().unwrap().number(), 3);
        for keys in [other.host_keys(), identity(dir.path()).host_keys()] {
            assert_eq!(
                keys.all()
                    .iter()
                    .map(|one| one.number())
                    .collect::<Vec<_>>(),
                [3, 2, 1]
            );
            for public in [first.host().public(), second.host().public()] {
                assert_eq!(keys.host(&public).unwrap().public(), public);
            }
        }
        assert_eq!(
            identity(dir.path()).account().public(),
            node.account().public(),
            "the account keeps its key"
        );
    }

    #[test]
    fn partial_file_does_not_block_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let node = identity(dir.path());
        let draft = dir.path().join("host-2.key.part");
        fs::write(&draft, "half").unwrap();
        assert_eq!(identity(dir.path()).host_keys().newest().number(), 1);
        assert_eq!(node.host_keys().renew().unwrap().number(), 2);
        fs::write(dir.path().join("host-3.key"), "half").unwrap();
        assert!(
            matches!(node.host_keys().renew(), Err(IdentityError::Damaged { .. })),
            "a damaged key is no key"
        );
        assert_eq!(node.host_keys().newest().number(), 2);
    }
}
