//! The keystore directory and its key files.

use std::fmt;
use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use mesh30k_ledger::key_policy::KeyPolicy;
use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::AccountId;
use mesh30k_platform::files::Access;
use serde::Serialize;
use zeroize::Zeroizing;

use super::error::KeystoreError;
use super::file::{KeyFile, OpenError, VERSION};
use super::kdf::Kdf;
use super::name::KeyName;
use super::passphrase::Passphrase;
use super::reference::{KeyKind, ReferenceFile};

/// Maximum number of bytes read from a key file. A real file has about 500.
const MAX_FILE_BYTES: u64 = 16 << 10;
/// Maximum number of keys in one directory.
const MAX_KEYS: usize = 10_000;
/// File suffix of key files.
const SUFFIX: &str = "key.json";

/// The public information about a key, available without the passphrase.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyEntry {
    pub name: KeyName,
    pub kind: KeyKind,
    /// The public keys. Only a multisig account has more than one.
    pub policy: KeyPolicy,
    /// The account controlled by the key.
    pub account: AccountId,
    /// Path of the key file.
    pub path: PathBuf,
}

impl KeyEntry {
    pub(super) fn encrypted(name: &KeyName, file: &KeyFile, path: PathBuf) -> Self {
        let policy = KeyPolicy::single(PublicKey(file.public()));
        Self {
            name: name.clone(),
            kind: KeyKind::Encrypted,
            policy,
            account: file.account(),
            path,
        }
    }

    /// Returns the public key.
    ///
    /// # Errors
    /// Returns [`KeystoreError::NoSecret`] for a multisig account.
    pub fn public(&self) -> Result<PublicKey, KeystoreError> {
        match self.policy.keys.as_slice() {
            [key] => Ok(*key),
            _ => Err(self.no_secret()),
        }
    }

    /// Returns the error for an attempt to read the secret of an entry that is not
    /// [`KeyKind::Encrypted`].
    pub fn no_secret(&self) -> KeystoreError {
        KeystoreError::NoSecret {
            name: self.name.to_string(),
            kind: self.kind,
        }
    }
}

/// The content of a file in the keystore.
enum Stored {
    Encrypted(KeyFile),
    Reference(ReferenceFile),
}

/// A decrypted key. The seed is zeroised on drop.
pub struct Unlocked {
    name: KeyName,
    public: [u8; 32],
    account: AccountId,
    seed: Zeroizing<[u8; 32]>,
}

impl Unlocked {
    pub(super) fn new(name: &KeyName, file: &KeyFile, seed: Zeroizing<[u8; 32]>) -> Self {
        Self {
            name: name.clone(),
            public: file.public(),
            account: file.account(),
            seed,
        }
    }

    pub fn name(&self) -> &KeyName {
        &self.name
    }

    /// Returns the Ed25519 public key.
    pub fn public(&self) -> [u8; 32] {
        self.public
    }

    /// Returns the account controlled by the key.
    pub fn account(&self) -> AccountId {
        self.account
    }

    /// Returns the secret seed, for use with the ledger's `SecretKey::from_seed`.
    pub fn seed(&self) -> &[u8; 32] {
        &self.seed
    }
}

impl fmt::Debug for Unlocked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Unlocked({}, ..)", self.name)
    }
}

/// A directory of encrypted keys.
#[derive(Debug, Clone)]
pub struct Keystore {
    dir: PathBuf,
}

impl Keystore {
    /// Opens the keystore in `dir`. The directory is created when the first key is stored.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self { dir: dir.into() }
    }

    /// Returns the keystore's directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Generates a key with the operating system's random number generator and stores it.
    ///
    /// # Errors
    /// Returns [`KeystoreError::Exists`], [`KeystoreError::NoRandomness`] or [`KeystoreError::Io`].
    pub fn create(
        &self,
        name: &KeyName,
        passphrase: &Passphrase,
        kdf: Kdf,
    ) -> Result<Unlocked, KeystoreError> {
        let mut seed = Zeroizing::new([0_u8; 32]);
        random(&mut seed[..])?;
        self.import(name, &seed, None, passphrase, kdf)
    }

    /// Stores an existing secret seed under a new name. Pass `account` for a rotated key.
    ///
    /// # Errors
    /// Same as [`Self::create`].
    pub fn import(
        &self,
        name: &KeyName,
        seed: &[u8; 32],
        account: Option<AccountId>,
        passphrase: &Passphrase,
        kdf: Kdf,
    ) -> Result<Unlocked, KeystoreError> {
        let path = self.path(name);
        if path.exists() {
            return Err(KeystoreError::Exists {
                name: name.to_string(),
                path,
            });
        }
        let mut entropy = [0_u8; 28];
        random(&mut entropy)?;
        let file = KeyFile::seal(seed, passphrase, kdf, &entropy, account)
            .map_err(|defect| defect.in_file(&path))?;
        self.write(name, &path, &file)?;
        Ok(Unlocked::new(name, &file, Zeroizing::new(*seed)))
    }

    /// Stores public keys whose secrets are elsewhere.
    ///
    /// # Errors
    /// Returns [`KeystoreError::Exists`], [`KeystoreError::Io`], or [`KeystoreError::Damaged`] if
    /// `policy` does not fit `kind`.
    pub fn add_reference(
        &self,
        name: &KeyName,
        kind: KeyKind,
        policy: KeyPolicy,
        account: AccountId,
    ) -> Result<KeyEntry, KeystoreError> {
        let path = self.path(name);
        let file = ReferenceFile {
            version: VERSION,
            kind,
            policy,
            account,
        };
        file.check().map_err(|defect| defect.in_file(&path))?;
        self.write(name, &path, &file)?;
        self.show(name)
    }

    /// Syncs the directory, which makes new file names durable.
    pub(super) fn sync(&self) -> Result<(), KeystoreError> {
        let io = |source| KeystoreError::Io {
            action: "syncing directory",
            path: self.dir.clone(),
            source,
        };
        File::open(&self.dir)
            .and_then(|dir| dir.sync_all())
            .map_err(io)
    }

    /// Decrypts a key.
    ///
    /// # Errors
    /// Returns [`KeystoreError::NotFound`] (with the most similar name),
    /// [`KeystoreError::WrongPassphrase`], [`KeystoreError::Damaged`], [`KeystoreError::Exposed`]
    /// or [`KeystoreError::Io`].
    pub fn unlock(
        &self,
        name: &KeyName,
        passphrase: &Passphrase,
    ) -> Result<Unlocked, KeystoreError> {
        self.open(name, self.path(name), passphrase)
    }

    /// Decrypts the key file at `path`, which may be the active or the pending key of `name`.
    pub(super) fn open(
        &self,
        name: &KeyName,
        path: PathBuf,
        passphrase: &Passphrase,
    ) -> Result<Unlocked, KeystoreError> {
        let file = self.read(name, &path)?;
        let seed = file.open(passphrase).map_err(|error| match error {
            OpenError::Wrong => KeystoreError::WrongPassphrase {
                name: name.to_string(),
                path,
            },
            OpenError::Damaged(defect) => defect.in_file(&path),
        })?;
        Ok(Unlocked::new(name, &file, seed))
    }

    /// Returns the public information about a key. No passphrase is needed.
    ///
    /// # Errors
    /// Same as [`Self::unlock`], except for a wrong passphrase.
    pub fn show(&self, name: &KeyName) -> Result<KeyEntry, KeystoreError> {
        let path = self.path(name);
        Ok(match self.read_any(name, &path)? {
            Stored::Encrypted(file) => KeyEntry::encrypted(name, &file, path),
            Stored::Reference(ReferenceFile {
                kind,
                policy,
                account,
                ..
            }) => KeyEntry {
                name: name.clone(),
                kind,
                policy,
                account,
                path,
            },
        })
    }

    /// Lists all keys, sorted by name. No passphrase is needed. Other files are ignored, and a
    /// missing directory gives an empty list.
    ///
    /// # Errors
    /// Returns [`KeystoreError::Damaged`] or [`KeystoreError::Exposed`] with the affected file, or
    /// [`KeystoreError::Io`].
    pub fn list(&self) -> Result<Vec<KeyEntry>, KeystoreError> {
        self.names()?.iter().map(|name| self.show(name)).collect()
    }

    fn names(&self) -> Result<Vec<KeyName>, KeystoreError> {
        let io = |source| KeystoreError::Io {
            action: "listing",
            path: self.dir.clone(),
            source,
        };
        let entries = match fs::read_dir(&self.dir) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(io(error)),
        };

        let mut names = Vec::new();
        for entry in entries {
            let file_name = entry.map_err(io)?.file_name();
            let stem = file_name
                .to_str()
                .and_then(|text| text.strip_suffix(SUFFIX)?.strip_suffix('.'));
            names.extend(stem.and_then(|stem| stem.parse::<KeyName>().ok()));
            if names.len() > MAX_KEYS {
                return Err(KeystoreError::TooMany {
                    dir: self.dir.clone(),
                    limit: MAX_KEYS,
                });
            }
        }

        names.sort();
        Ok(names)
    }

    pub(super) fn path(&self, name: &KeyName) -> PathBuf {
        self.dir.join(format!("{name}.{SUFFIX}"))
    }

    pub(super) fn write(
        &self,
        name: &KeyName,
        path: &Path,
        file: &impl Serialize,
    ) -> Result<(), KeystoreError> {
        let io = |source| KeystoreError::Io {
            action: "creating directory",
            path: self.dir.clone(),
            source,
        };
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&self.dir)
            .map_err(io)?;

        let text = text_of(path, file)?;
        mesh30k_platform::files::create(path, text.as_bytes(), Access::Owner).map_err(|source| {
            match source.kind() {
                ErrorKind::AlreadyExists => KeystoreError::Exists {
                    name: name.to_string(),
                    path: path.to_owned(),
                },
                _ => KeystoreError::Io {
                    action: "writing",
                    path: path.to_owned(),
                    source,
                },
            }
        })
    }

    pub(super) fn read(&self, name: &KeyName, path: &Path) -> Result<KeyFile, KeystoreError> {
        match self.read_any(name, path)? {
            Stored::Encrypted(file) => Ok(file),
            Stored::Reference(file) => Err(KeystoreError::NoSecret {
                name: name.to_string(),
                kind: file.kind,
            }),
        }
    }

    fn read_any(&self, name: &KeyName, path: &Path) -> Result<Stored, KeystoreError> {
        let io = |source| KeystoreError::Io {
            action: "reading",
            path: path.to_owned(),
            source,
        };
        let file = match File::open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(self.not_found(name)),
            Err(error) => return Err(io(error)),
        };

        let mode = file.metadata().map_err(io)?.permissions().mode() & 0o777;
        if mode & 0o077 != 0 {
            return Err(KeystoreError::Exposed {
                path: path.to_owned(),
                mode,
            });
        }

        let text = mesh30k_text::read_from(file, "the file", MAX_FILE_BYTES)
            .map_err(|error| io(error.into()))?;
        let damaged = |reason| KeystoreError::Damaged {
            path: path.to_owned(),
            reason,
        };
        let json: serde_json::Value =
            serde_json::from_str(&text).map_err(|error| damaged(error.to_string()))?;

        if let Some(found) = json["version"]
            .as_u64()
            .filter(|found| *found > u64::from(VERSION))
        {
            return Err(KeystoreError::Newer {
                path: path.to_owned(),
                found,
                supported: VERSION,
            });
        }

        if json.get("kind").is_some() {
            let file: ReferenceFile =
                serde_json::from_str(&text).map_err(|error| damaged(error.to_string()))?;
            return file
                .check()
                .map(|()| Stored::Reference(file))
                .map_err(|defect| defect.in_file(path));
        }

        let file: KeyFile =
            serde_json::from_str(&text).map_err(|error| damaged(error.to_string()))?;
        file.check()
            .map(|()| Stored::Encrypted(file))
            .map_err(|defect| defect.in_file(path))
    }

    fn not_found(&self, name: &KeyName) -> KeystoreError {
        let names = self.names().unwrap_or_default();
        let nearest = mesh30k_text::nearest(name.as_str(), names.iter().map(KeyName::as_str))
            .map(str::to_owned);
        KeystoreError::NotFound {
            name: name.to_string(),
            dir: self.dir.clone(),
            nearest,
        }
    }
}

/// Returns the content of the file at `path`.
pub(super) fn text_of(path: &Path, file: &impl Serialize) -> Result<String, KeystoreError> {
    let text = serde_json::to_string_pretty(file).map_err(|error| KeystoreError::Damaged {
        path: path.to_owned(),
        reason: error.to_string(),
    })?;
    Ok(text + "\n")
}

pub(super) fn random(bytes: &mut [u8]) -> Result<(), KeystoreError> {
    getrandom::fill(bytes).map_err(|error| KeystoreError::NoRandomness {
        reason: error.to_string(),
    })
}
