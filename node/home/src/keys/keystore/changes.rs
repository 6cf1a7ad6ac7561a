//! Changes to a stored key: a new passphrase, and removal.
//!
//! Both take the rotation lock, so they cannot undo a rotation that runs at the same time.

use std::fs;
use std::path::Path;

use mesh30k_platform::files::{self, Access, if_present};

use super::error::KeystoreError;
use super::file::KeyFile;
use super::kdf::Kdf;
use super::name::KeyName;
use super::passphrase::Passphrase;
use super::rotation::RotationLock;
use super::store::{Keystore, Unlocked, random, text_of};

impl Keystore {
    /// Encrypts a key again, with a new passphrase. One rename replaces the file, so after a crash
    /// either the old or the new passphrase opens it. Take the lock before you unlock `key`.
    ///
    /// # Errors
    /// Returns [`KeystoreError::Rotating`], or as for [`Self::create`].
    pub fn change_passphrase(
        &self,
        _lock: &RotationLock,
        key: &Unlocked,
        passphrase: &Passphrase,
        kdf: Kdf,
    ) -> Result<(), KeystoreError> {
        // A pending key must keep the passphrase of the active one.
        let name = key.name();
        if self.waiting(name)?.is_some() {
            return Err(KeystoreError::Rotating {
                name: name.to_string(),
            });
        }

        let path = self.path(name);
        let account = self.read(name, &path)?.stored_account();
        let mut entropy = [0_u8; 28];
        random(&mut entropy)?;
        let file = KeyFile::seal(key.seed(), passphrase, kdf, &entropy, account)
            .map_err(|defect| defect.in_file(&path))?;
        let text = text_of(&path, &file)?;

        // Replacing a link would leave its target with the old passphrase.
        fs::canonicalize(&path)
            .and_then(|target| files::replace(&target, text.as_bytes(), Access::Owner))
            .map_err(|source| KeystoreError::Io {
                action: "replacing",
                path,
                source,
            })
    }

    /// Deletes a key, and its pending replacement if it has one.
    ///
    /// # Errors
    /// Returns [`KeystoreError::Io`].
    pub fn remove(&self, _lock: &RotationLock, name: &KeyName) -> Result<(), KeystoreError> {
        // The pending key goes first. After a crash, a later key of this name would inherit it.
        remove_file(&self.next_path(name))?;
        remove_file(&self.path(name))
    }
}

fn remove_file(path: &Path) -> Result<(), KeystoreError> {
    if_present(files::remove(path))
        .map(drop)
        .map_err(|source| KeystoreError::Io {
            action: "deleting",
            path: path.to_owned(),
            source,
        })
}
