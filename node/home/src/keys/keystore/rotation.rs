//! Crash-safe rotation of an account key.
//!
//! 1. [`Keystore::next`] creates the new key and writes it to disk before it is submitted to the
//!    ledger.
//! 2. A transaction signed with the old key registers the new key on the ledger. Until it is final,
//!    either key may turn out to be the valid one.
//! 3. After the ledger confirms the change, [`Keystore::promote_next`] hard-links the old file to
//!    an archive name. It then renames the new file to the original name.
//!
//! Every step is idempotent: an existing pending key is reused, and an existing archive link is
//! kept. A rotation removes no key, because an old key may still control its account on another
//! network.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::PathBuf;

use zeroize::Zeroizing;

use super::error::KeystoreError;
use super::file::KeyFile;
use super::name::KeyName;
use super::passphrase::Passphrase;
use super::store::{KeyEntry, Keystore, Unlocked, random};

/// File suffix of pending keys. It differs from that of active keys, so the two cannot be confused.
const NEXT_SUFFIX: &str = "next-key.json";
/// Archived key names are truncated to this length. This leaves room for the suffix within the
/// limit of 64 bytes.
const ARCHIVE_NAME_CHARS: usize = 51;

/// Exclusive lock held during a key rotation. Other processes fail immediately instead of waiting
/// for it.
#[derive(Debug)]
pub struct RotationLock {
    _folder: File,
}

impl Keystore {
    /// Acquires the keystore's exclusive rotation lock.
    ///
    /// # Errors
    /// Returns [`KeystoreError::Busy`] if another process holds the lock, or [`KeystoreError::Io`].
    pub fn lock_rotation(&self) -> Result<RotationLock, KeystoreError> {
        let io = |source| KeystoreError::Io {
            action: "locking directory",
            path: self.dir().to_owned(),
            source,
        };
        let folder = File::open(self.dir()).map_err(io)?;
        match folder.try_lock() {
            Ok(()) => Ok(RotationLock { _folder: folder }),
            Err(fs::TryLockError::WouldBlock) => Err(KeystoreError::Busy {
                dir: self.dir().to_owned(),
            }),
            Err(fs::TryLockError::Error(error)) => Err(io(error)),
        }
    }

    /// Returns the pending replacement key for `name`, if one exists.
    ///
    /// # Errors
    /// Returns [`KeystoreError::Damaged`], [`KeystoreError::Exposed`] or [`KeystoreError::Io`].
    pub fn waiting(&self, name: &KeyName) -> Result<Option<KeyEntry>, KeystoreError> {
        let path = self.next_path(name);
        match self.read(name, &path) {
            Ok(file) => Ok(Some(KeyEntry::encrypted(name, &file, path))),
            Err(KeystoreError::NotFound { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the pending replacement key for `name`, first creating it on disk if necessary. It
    /// has the same passphrase and account as `name`.
    ///
    /// # Errors
    /// Same as [`Keystore::unlock`] and [`Keystore::create`].
    pub fn next(
        &self,
        _lock: &RotationLock,
        name: &KeyName,
        passphrase: &Passphrase,
    ) -> Result<Unlocked, KeystoreError> {
        let old = self.unlock(name, passphrase)?;
        let path = self.next_path(name);

        if self.waiting(name)?.is_none() {
            let kdf = self.read(name, &self.path(name))?.kdf();
            let mut seed = Zeroizing::new([0_u8; 32]);
            let mut entropy = [0_u8; 28];
            random(&mut seed[..])?;
            random(&mut entropy)?;
            let file = KeyFile::seal(&seed, passphrase, kdf, &entropy, Some(old.account()))
                .map_err(|defect| defect.in_file(&path))?;
            self.write(name, &path, &file)?;
        }

        let next = self.open(name, path.clone(), passphrase)?;
        if next.account() != old.account() {
            let reason = format!(
                "it belongs to account {}, expected {}",
                next.account(),
                old.account()
            );
            return Err(KeystoreError::Damaged { path, reason });
        }
        Ok(next)
    }

    /// Makes the pending key the active key for `name`. Returns the archive name of the old key.
    ///
    /// # Errors
    /// Returns [`KeystoreError::NotFound`] if there is no pending key, or [`KeystoreError::Io`].
    pub fn promote_next(
        &self,
        _lock: &RotationLock,
        name: &KeyName,
    ) -> Result<KeyName, KeystoreError> {
        let path = self.path(name);
        let next = self.next_path(name);
        self.read(name, &next)?;
        let old_name = old_name(name, &self.read(name, &path)?.public())?;
        let old_path = self.path(&old_name);

        let io = |action, path: &PathBuf| {
            let path = path.clone();
            move |source| KeystoreError::Io {
                action,
                path,
                source,
            }
        };
        match fs::hard_link(&path, &old_path) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => {
                return Err(io("naming", &old_path)(error));
            }
            _ => {}
        }

        // The archive link must be durable before the original name is overwritten.
        self.sync()?;
        fs::rename(&next, &path).map_err(io("renaming", &next))?;
        self.sync()?;
        Ok(old_name)
    }

    pub(super) fn next_path(&self, name: &KeyName) -> PathBuf {
        self.dir().join(format!("{name}.{NEXT_SUFFIX}"))
    }
}

/// Returns the archive name of a replaced key: its former name plus a prefix of its public key.
fn old_name(name: &KeyName, public: &[u8; 32]) -> Result<KeyName, KeystoreError> {
    let beginning: String = name.as_str().chars().take(ARCHIVE_NAME_CHARS).collect();
    format!("{beginning}-was-{}", hex::encode(&public[..4])).parse()
}

#[cfg(test)]
mod tests;
