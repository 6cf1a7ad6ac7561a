//! A node's unencrypted identity keys: transport, account and validator.
//!
//! Each role has its own key, so one stolen key does not compromise the others. Operator and user keys are stored
//! encrypted in the keystore, and only the CLI unlocks them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use mesh30k_files::Access;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_p2p::Keypair;
use zeroize::Zeroizing;

use crate::host_keys::HostKeys;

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
    #[error("key file {path} is damaged: it must contain 64 hexadecimal digits; restore it from a backup")]
    Damaged { path: PathBuf },
    /// Other users can access the key files.
    #[error(
        "key files are open to other users; run `chmod -R go= {dir}`, or set node.group_readable_keys = true if only \
         their group has access, as with mounted secrets"
    )]
    Exposed { dir: PathBuf },
    /// The file is not the node's account key file.
    #[error("{path} is not a node's account key; use `keys/account.key` in the node's data directory")]
    NotAccount { path: PathBuf },
    /// The operating system's random number generator failed.
    #[error("failed to get random bytes for a new key from the operating system: {0}")]
    NoRandomness(String),
    /// The number of host key generations exceeds the limit.
    #[error("directory {dir} has more than {limit} host-*.key files; keep the newest and move the others elsewhere")]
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

impl NodeIdentity {
    /// Loads the keys in `dir` and creates any that are missing, with mode 0600. Never overwrites an existing file.
    ///
    /// # Errors
    /// Returns an [`IdentityError`] if a file cannot be created or read, or is damaged.
    pub fn load_or_create(dir: &Path) -> Result<Self, IdentityError> {
        fs::create_dir_all(dir).map_err(|source| IdentityError::Io {
            path: dir.to_owned(),
            action: "creating the directory",
            source,
        })?;
        let account_seed = load_or_create_seed(&dir.join(ACCOUNT_KEY_FILE))?;
        Ok(Self {
            transport_seed: load_or_create_seed(&dir.join("transport.key"))?,
            host_keys: HostKeys::open(dir, &account_seed)?,
            account_seed,
            validator_seed: load_or_create_seed(&dir.join(VALIDATOR_KEY_FILE))?,
        })
    }

    /// Like [`Self::load_or_create`], but also checks the file permissions. Use this to start a node.
    ///
    /// # Errors
    /// Also returns [`IdentityError::Exposed`]. Permissions are not fixed automatically, because the owner must learn
    /// that the keys may be compromised.
    pub fn load_private(dir: &Path, allows_group: bool) -> Result<Self, IdentityError> {
        let identity = Self::load_or_create(dir)?;
        if are_exposed(dir, allows_group) {
            return Err(IdentityError::Exposed { dir: dir.to_owned() });
        }
        Ok(identity)
    }

    /// Returns the libp2p key pair.
    ///
    /// # Errors
    /// Returns [`IdentityError::NoRandomness`] if the seed is invalid. This cannot happen in practice, because any 32
    /// bytes are a valid Ed25519 seed.
    pub fn transport(&self) -> Result<Keypair, IdentityError> {
        let mut seed = Zeroizing::new(*self.transport_seed);
        Keypair::ed25519_from_bytes(&mut seed[..]).map_err(|error| IdentityError::NoRandomness(error.to_string()))
    }

    /// Returns the transport key as a ledger `SecretKey`. The node signs its registration with it, to prove that it
    /// owns its peer id.
    #[must_use]
    pub fn transport_key(&self) -> SecretKey {
        SecretKey::from_seed(*self.transport_seed)
    }

    /// Returns the account key, which signs this node's transactions.
    #[must_use]
    pub fn account(&self) -> SecretKey {
        SecretKey::from_seed(*self.account_seed)
    }

    /// Returns the validator key, which signs votes and block headers. It is used only while the node is in the
    /// validator set.
    #[must_use]
    pub fn validator(&self) -> SecretKey {
        SecretKey::from_seed(*self.validator_seed)
    }

    /// Returns the encryption key for agent checkpoints. It derives from the account key, which never rotates, so old
    /// key backups can still decrypt checkpoints.
    #[must_use]
    pub fn checkpoint_key(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::derive_key("mesh30k checkpoint key v1", &self.account_seed[..]))
    }

    /// Returns the host and agent keys, which sign heartbeat batches and receipts.
    #[must_use]
    pub const fn host_keys(&self) -> &HostKeys {
        &self.host_keys
    }
}

/// Returns `true` if any key file in `dir` grants permissions to other users, or to its group unless
/// `allows_group` is set.
#[must_use]
pub fn are_exposed(dir: &Path, allows_group: bool) -> bool {
    let forbidden = if allows_group { 0o007 } else { 0o077 };
    let files = dir.read_dir().into_iter().flatten().flatten().map(|file| file.path());
    let mut keys = files.filter(|path| path.extension().is_some_and(|ending| ending == "key"));
    keys.any(|path| path.metadata().is_ok_and(|file| file.permissions().mode() & forbidden != 0))
}

/// Reads a node's account key. The node's owner uses it to spend the node's earnings and to manage its offers.
///
/// # Errors
/// Returns an [`IdentityError`] if the file is not the account key file, is unreadable or is damaged.
pub fn read_account_key(path: &Path) -> Result<SecretKey, IdentityError> {
    if path.file_name().is_none_or(|name| name != ACCOUNT_KEY_FILE) {
        return Err(IdentityError::NotAccount { path: path.to_owned() });
    }
    Ok(SecretKey::from_seed(*read_seed(path)?))
}

/// Atomically replaces the validator key in `dir` with a new one.
///
/// # Errors
/// Returns an [`IdentityError`] if the key cannot be generated or written.
pub fn replace_validator_key(dir: &Path) -> Result<(), IdentityError> {
    let path = dir.join(VALIDATOR_KEY_FILE);
    let written = mesh30k_files::replace(&path, new_seed_text()?.as_bytes(), Access::Owner);
    written.map_err(|source| IdentityError::Io { path, action: "replacing", source })
}

fn load_or_create_seed(path: &Path) -> Result<Zeroizing<[u8; 32]>, IdentityError> {
    match read_seed(path) {
        Err(IdentityError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
            let written = mesh30k_files::create(path, new_seed_text()?.as_bytes(), Access::Owner);
            written.map_err(|source| IdentityError::Io { path: path.to_owned(), action: "creating", source })?;
            read_seed(path)
        }
        read => read,
    }
}

pub(crate) fn read_seed(path: &Path) -> Result<Zeroizing<[u8; 32]>, IdentityError> {
    let io = |source| IdentityError::Io { path: path.to_owned(), action: "reading", source };
    let text = Zeroizing::new(fs::read_to_string(path).map_err(io)?);
    parse_seed(&text).ok_or_else(|| IdentityError::Damaged { path: path.to_owned() })
}

fn parse_seed(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let mut seed = Zeroizing::new([0_u8; 32]);
    hex::decode_to_slice(text.trim(), &mut seed[..]).ok()?;
    Some(seed)
}

/// Returns the content of a new key file.
pub(crate) fn new_seed_text() -> Result<Zeroizing<String>, IdentityError> {
    let mut seed = Zeroizing::new([0_u8; 32]);
    getrandom::fill(&mut seed[..]).map_err(|error| IdentityError::NoRandomness(error.to_string()))?;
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
        assert_eq!(read(ACCOUNT_KEY_FILE).unwrap().public(), first.account().public());
        assert!(matches!(read("validator.key"), Err(IdentityError::NotAccount { .. })), "each key for its own use");
        fs::remove_file(dir.path().join(ACCOUNT_KEY_FILE)).unwrap();
        assert!(matches!(read(ACCOUNT_KEY_FILE), Err(IdentityError::Io { .. })), "none is made");
    }

    #[test]
    fn damaged_key_file_is_rejected_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("account.key");
        fs::write(&path, "not hex").unwrap();
        assert!(matches!(NodeIdentity::load_or_create(dir.path()), Err(IdentityError::Damaged { .. })));
        assert_eq!(fs::read_to_string(&path).unwrap(), "not hex");
    }

    #[test]
    fn load_private_rejects_keys_readable_by_others() {
        let dir = tempfile::tempdir().unwrap();
        NodeIdentity::load_private(dir.path(), false).unwrap();
        let cases = [(0o640, false, true), (0o660, true, false), (0o604, true, true), (0o400, false, false)];
        for (mode, allows_group, is_refused) in cases {
            fs::set_permissions(dir.path().join("validator.key"), fs::Permissions::from_mode(mode)).unwrap();
            let refusal = NodeIdentity::load_private(dir.path(), allows_group).err();
            assert_eq!(matches!(refusal, Some(IdentityError::Exposed { .. })), is_refused, "{mode:o}: {refusal:?}");
        }
    }
}
