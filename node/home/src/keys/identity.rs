//! A node's unencrypted identity keys: transport, account and validator.
//!
//! Each role has its own key, so one stolen key does not compromise the others. Operator and user
//! keys are stored encrypted in the keystore, and only the CLI unlocks them.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use mesh30k_ledger::keys::SecretKey;
use mesh30k_p2p::Keypair;
use mesh30k_platform::files::{Access, if_present};
use mesh30k_text::CommandLine;
use zeroize::Zeroizing;

use super::host_keys::HostKeys;

const RESTORE_ADVICE: &str = "`mesh30k join` tries to restore it from its spare copy. If that has \
    failed, run `mesh30k node restore FILE --dir NEW` with a backup";

/// An error in creating, reading or using a node's key file.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file system operation failed.
    #[error("key file {path}: {action} failed")]
    Io {
        path: PathBuf,
        action: &'static str,
        #[source]
        source: std::io::Error,
    },
    /// The file does not contain 64 hexadecimal digits.
    #[error("key file {path} is damaged: it must contain 64 hexadecimal digits; {RESTORE_ADVICE}")]
    Damaged { path: PathBuf },
    /// A node that has run before lacks a key. Creating a new key would change the node's identity.
    #[error("key file {path} is missing; {RESTORE_ADVICE}")]
    Missing { path: PathBuf },
    /// Other users can access the key files.
    #[error(
        "key files are open to other users; run `{}`, or set \
         node.group_readable_keys = true if only their group has access, as with mounted secrets",
        CommandLine::new("chmod -R go=").path(dir)
    )]
    Exposed { dir: PathBuf },
    /// The file is not the node's account key file.
    #[error(
        "{path} is not a node's account key; use `keys/account.key` in the node's data directory"
    )]
    NotAccount { path: PathBuf },
    /// The operating system's random number generator failed.
    #[error("failed to get random bytes for a new key from the operating system: {0}")]
    NoRandomness(String),
    /// The number of host key generations exceeds the limit.
    #[error(
        "directory {dir} has more than {limit} host-*.key files; keep the newest and move the \
         others elsewhere"
    )]
    TooMany { dir: PathBuf, limit: usize },
}

/// The keys that a node uses without a passphrase.
pub struct NodeIdentity {
    transport_seed: Zeroizing<[u8; 32]>,
    account_seed: Zeroizing<[u8; 32]>,
    validator_seed: Zeroizing<[u8; 32]>,
    host_keys: HostKeys,
}

/// File name of the account key in a node's key directory.
pub const ACCOUNT_KEY_FILE: &str = "account.key";
/// File name of the validator key, which signs votes.
pub const VALIDATOR_KEY_FILE: &str = "validator.key";
/// File name of the key that replaces the validator key once the ledger has given it the seat.
const NEXT_VALIDATOR_KEY_FILE: &str = "validator-next.key";
const TRANSPORT_KEY_FILE: &str = "transport.key";

impl NodeIdentity {
    /// Loads the keys in `dir` and creates any that are missing, with mode 0600. Never overwrites
    /// an existing file.
    ///
    /// # Errors
    /// Returns an [`IdentityError`] if a file cannot be created or read, or is damaged.
    pub fn load_or_create(dir: &Path) -> Result<Self, IdentityError> {
        fs::create_dir_all(dir).map_err(|source| IdentityError::Io {
            path: dir.to_owned(),
            action: "creating the directory",
            source,
        })?;
        for name in [ACCOUNT_KEY_FILE, TRANSPORT_KEY_FILE, VALIDATOR_KEY_FILE] {
            create_if_missing(&dir.join(name))?;
        }
        Self::load(dir)
    }

    /// Loads the keys in `dir`.
    ///
    /// # Errors
    /// Returns an [`IdentityError`] if a file is missing, unreadable or damaged.
    pub fn load(dir: &Path) -> Result<Self, IdentityError> {
        let read = |name: &str| match read_seed(&dir.join(name)) {
            Err(IdentityError::Io { path, source, .. }) if source.kind() == ErrorKind::NotFound => {
                Err(IdentityError::Missing { path })
            }
            seed => seed,
        };

        let account_seed = read(ACCOUNT_KEY_FILE)?;
        Ok(Self {
            transport_seed: read(TRANSPORT_KEY_FILE)?,
            host_keys: HostKeys::open(dir, &account_seed)?,
            account_seed,
            validator_seed: read(VALIDATOR_KEY_FILE)?,
        })
    }

    /// Loads the keys in `dir`, and creates missing ones only if the node has never run.
    ///
    /// # Errors
    /// Same as [`Self::load`] and [`Self::load_or_create`].
    pub fn open(dir: &Path, has_run: bool) -> Result<Self, IdentityError> {
        if has_run {
            Self::load(dir)
        } else {
            Self::load_or_create(dir)
        }
    }

    /// Like [`Self::open`], but also checks the file permissions. Use this to start a node.
    ///
    /// # Errors
    /// Also returns [`IdentityError::Exposed`]. Permissions are not fixed automatically, because
    /// the owner must learn that the keys may be compromised.
    pub fn load_private(
        dir: &Path,
        has_run: bool,
        allows_group: bool,
    ) -> Result<Self, IdentityError> {
        let identity = Self::open(dir, has_run)?;
        if are_exposed(dir, allows_group)? {
            return Err(IdentityError::Exposed {
                dir: dir.to_owned(),
            });
        }
        Ok(identity)
    }

    /// Returns the libp2p key pair.
    ///
    /// # Errors
    /// Returns [`IdentityError::NoRandomness`] if the seed is invalid. This cannot happen in
    /// practice, because any 32 bytes are a valid Ed25519 seed.
    pub fn transport(&self) -> Result<Keypair, IdentityError> {
        let mut seed = Zeroizing::new(*self.transport_seed);
        Keypair::ed25519_from_bytes(&mut seed[..])
            .map_err(|error| IdentityError::NoRandomness(error.to_string()))
    }

    /// Returns the transport key as a ledger `SecretKey`. The node signs its registration with it,
    /// to prove that it owns its peer id.
    pub fn transport_key(&self) -> SecretKey {
        SecretKey::from_seed(*self.transport_seed)
    }

    /// Returns the account key, which signs this node's transactions.
    pub fn account(&self) -> SecretKey {
        SecretKey::from_seed(*self.account_seed)
    }

    /// Returns the validator key, which signs votes and block headers. It is used only while the
    /// node is in the validator set.
    pub fn validator(&self) -> SecretKey {
        SecretKey::from_seed(*self.validator_seed)
    }

    /// Returns the encryption key for agent checkpoints. It derives from the account key, which
    /// never rotates, so old key backups can still decrypt checkpoints.
    pub fn checkpoint_key(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::derive_key(
            "mesh30k checkpoint key v1",
            &self.account_seed[..],
        ))
    }

    /// Returns the host and agent keys, which sign heartbeat batches and receipts.
    pub const fn host_keys(&self) -> &HostKeys {
        &self.host_keys
    }
}

/// Returns `true` if any key file in `dir` grants permissions to other users, or to its group
/// unless `allows_group` is set.
pub fn are_exposed(dir: &Path, allows_group: bool) -> Result<bool, IdentityError> {
    let forbidden = if allows_group { 0o007 } else { 0o077 };
    let io = |path: &Path, source| IdentityError::Io {
        path: path.to_owned(),
        action: "checking permissions",
        source,
    };

    for entry in dir.read_dir().map_err(|source| io(dir, source))? {
        let path = entry.map_err(|source| io(dir, source))?.path();
        if path.extension().is_some_and(|ending| ending == "key")
            && path
                .metadata()
                .map_err(|source| io(&path, source))?
                .permissions()
                .mode()
                & forbidden
                != 0
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads a node's account key. The node's owner uses it to spend the node's earnings and to manage
/// its offers.
///
/// # Errors
/// Returns an [`IdentityError`] if the file is not the account key file, is unreadable or is
/// damaged.
pub fn read_account_key(path: &Path) -> Result<SecretKey, IdentityError> {
    if path.file_name().is_none_or(|name| name != ACCOUNT_KEY_FILE) {
        return Err(IdentityError::NotAccount {
            path: path.to_owned(),
        });
    }
    Ok(SecretKey::from_seed(*read_seed(path)?))
}

/// Replaces the validator key in `dir`, and returns the new one. Ends any rotation, because a
/// restored node may have voted with that rotation's key too.
pub fn renew_validator_key(dir: &Path) -> Result<SecretKey, IdentityError> {
    remove_next_validator_key(dir)?;
    replace_validator_key(dir, &new_seed_text()?)?;
    Ok(SecretKey::from_seed(*read_seed(
        &dir.join(VALIDATOR_KEY_FILE),
    )?))
}

/// Returns the new key of an unfinished rotation of the validator key in `dir`.
pub fn next_validator_key(dir: &Path) -> Result<Option<SecretKey>, IdentityError> {
    match read_seed(&dir.join(NEXT_VALIDATOR_KEY_FILE)) {
        Err(IdentityError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => Ok(None),
        seed => Ok(Some(SecretKey::from_seed(*seed?))),
    }
}

/// Starts a rotation of the validator key in `dir`, unless one is unfinished. Returns its new key.
pub fn create_next_validator_key(dir: &Path) -> Result<SecretKey, IdentityError> {
    let path = dir.join(NEXT_VALIDATOR_KEY_FILE);
    create_if_missing(&path)?;
    Ok(SecretKey::from_seed(*read_seed(&path)?))
}

/// Finishes a rotation: its new key replaces the validator key in `dir`. Repeat it after a crash.
pub fn promote_next_validator_key(dir: &Path) -> Result<(), IdentityError> {
    let seed = read_seed(&dir.join(NEXT_VALIDATOR_KEY_FILE))?;
    // A rename would not update the spare copies.
    replace_validator_key(dir, &Zeroizing::new(hex::encode(&seed[..])))?;
    remove_next_validator_key(dir)
}

fn replace_validator_key(dir: &Path, text: &str) -> Result<(), IdentityError> {
    let path = dir.join(VALIDATOR_KEY_FILE);
    let written = mesh30k_platform::files::replace(&path, text.as_bytes(), Access::Owner);
    written.map_err(|source| IdentityError::Io {
        path,
        action: "replacing",
        source,
    })
}

fn remove_next_validator_key(dir: &Path) -> Result<(), IdentityError> {
    let path = dir.join(NEXT_VALIDATOR_KEY_FILE);
    let removed = if_present(mesh30k_platform::files::remove(&path));
    removed.map(drop).map_err(|source| IdentityError::Io {
        path,
        action: "deleting",
        source,
    })
}

fn create_if_missing(path: &Path) -> Result<(), IdentityError> {
    match read_seed(path) {
        Err(IdentityError::Io { source, .. }) if source.kind() == ErrorKind::NotFound => {
            let written =
                mesh30k_platform::files::create(path, new_seed_text()?.as_bytes(), Access::Owner);
            written.map_err(|source| IdentityError::Io {
                path: path.to_owned(),
                action: "creating",
                source,
            })
        }
        read => read.map(drop),
    }
}

pub(crate) fn read_seed(path: &Path) -> Result<Zeroizing<[u8; 32]>, IdentityError> {
    let io = |source| IdentityError::Io {
        path: path.to_owned(),
        action: "reading",
        source,
    };
    let text = Zeroizing::new(fs::read_to_string(path).map_err(io)?);
    parse_seed(&text).ok_or_else(|| IdentityError::Damaged {
        path: path.to_owned(),
    })
}

fn parse_seed(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let mut seed = Zeroizing::new([0_u8; 32]);
    hex::decode_to_slice(text.trim(), &mut seed[..]).ok()?;
    Some(seed)
}

/// Returns the content of a new key file.
pub(crate) fn new_seed_text() -> Result<Zeroizing<String>, IdentityError> {
    let mut seed = Zeroizing::new([0_u8; 32]);
    getrandom::fill(&mut seed[..])
        .map_err(|error| IdentityError::NoRandomness(error.to_string()))?;
    Ok(Zeroizing::new(hex::encode(&seed[..])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_distinct_and_survive_restart() {
        let dir = tempfile::tempdir().unwrap();
        let first = NodeIdentity::load_or_create(dir.path()).unwrap();
        let second = NodeIdentity::load_or_create(dir.path()).unwrap();
        assert_eq!(first.account().public(), second.account().public());
        let agent = |node: &NodeIdentity, index| node.host_keys().newest().agent(index).public();
        assert_eq!(agent(&first, 7), agent(&second, 7));
        assert_ne!(first.account().public(), first.validator().public());
        assert_ne!(agent(&first, 0), agent(&first, 1));
        let read = |name: &str| read_account_key(&dir.path().join(name));
        assert_eq!(
            read(ACCOUNT_KEY_FILE).unwrap().public(),
            first.account().public()
        );
        assert!(
            matches!(read("validator.key"), Err(IdentityError::NotAccount { .. })),
            "each key for its own use"
        );
        fs::remove_file(dir.path().join(ACCOUNT_KEY_FILE)).unwrap();
        assert!(
            matches!(read(ACCOUNT_KEY_FILE), Err(IdentityError::Io { .. })),
            "none is made"
        );
    }

    #[test]
    fn next_validator_key_waits_for_its_promotion_and_does_not_outlive_a_restore() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        let current = || {
            NodeIdentity::load_or_create(dir)
                .unwrap()
                .validator()
                .public()
        };
        let old = current();
        let next = create_next_validator_key(dir).unwrap().public();
        assert_eq!(create_next_validator_key(dir).unwrap().public(), next);
        assert_eq!(current(), old);

        promote_next_validator_key(dir).unwrap();
        assert_eq!(current(), next);
        assert!(next_validator_key(dir).unwrap().is_none());

        let abandoned = create_next_validator_key(dir).unwrap().public();
        assert_ne!(renew_validator_key(dir).unwrap().public(), abandoned);
        assert!(next_validator_key(dir).unwrap().is_none());
    }

    #[test]
    fn missing_key_is_named_and_not_replaced() {
        for name in [ACCOUNT_KEY_FILE, TRANSPORT_KEY_FILE, VALIDATOR_KEY_FILE] {
            let dir = tempfile::tempdir().unwrap();
            let lost = dir.path().join(name);
            NodeIdentity::open(dir.path(), false).unwrap();
            fs::remove_file(&lost).unwrap();
            let opened = NodeIdentity::open(dir.path(), true);
            assert!(matches!(opened, Err(IdentityError::Missing { path }) if path == lost));
            assert!(!lost.exists());
        }
    }

    #[test]
    fn unknown_permissions_are_an_error() {
        let dir = tempfile::tempdir().unwrap();
        assert!(are_exposed(&dir.path().join("absent"), false).is_err());
        std::os::unix::fs::symlink("loop.key", dir.path().join("loop.key")).unwrap();
        assert!(are_exposed(dir.path(), false).is_err());
    }

    #[test]
    fn damaged_key_file_is_rejected_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("account.key");
        fs::write(&path, "not hex").unwrap();
        assert!(matches!(
            NodeIdentity::load_or_create(dir.path()),
            Err(IdentityError::Damaged { .. })
        ));
        assert_eq!(fs::read_to_string(&path).unwrap(), "not hex");
    }

    #[test]
    fn load_private_rejects_keys_readable_by_others() {
        let dir = tempfile::tempdir().unwrap();
        NodeIdentity::load_private(dir.path(), false, false).unwrap();
        let cases = [
            (0o640, false, true),
            (0o660, true, false),
            (0o604, true, true),
            (0o400, false, false),
        ];
        for (mode, allows_group, is_refused) in cases {
            fs::set_permissions(
                dir.path().join("validator.key"),
                fs::Permissions::from_mode(mode),
            )
            .unwrap();
            let refusal = NodeIdentity::load_private(dir.path(), true, allows_group).err();
            assert_eq!(
                matches!(refusal, Some(IdentityError::Exposed { .. })),
                is_refused,
                "{mode:o}: {refusal:?}"
            );
        }
    }
}
