//! The keys a node uses without anybody typing a passphrase: transport, account, validator.
//!
//! Separate keys for separate powers: whoever steals one does not hold the others. Operator and user
//! keys are not here; they live encrypted in the keystore and only the CLI unlocks them.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use mesh30k_ledger::keys::SecretKey;
use mesh30k_p2p::Keypair;
use zeroize::Zeroizing;

use crate::host_keys::HostKeys;

/// A key file that can't be made, read or used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file system refused.
    #[error("key file {path}: {action} failed")]
    Io {
        path: PathBuf,
        action: &'static str,
        #[source]
        source: std::io::Error,
    },
    /// The file does not hold 64 hexadecimal digits.
    #[error("key file {path} is damaged: it must hold 64 hexadecimal digits; restore it from a backup")]
    Damaged { path: PathBuf },
    /// Key files that are not their owner's alone.
    #[error("key files are open to other users; run `chmod -R go= {dir}`")]
    Exposed { dir: PathBuf },
    /// A file that holds another kind of key.
    #[error(
        "{path} is not the key of a node's account: that is called account.key, in the folder `keys` of the node's data"
    )]
    NotAccount { path: PathBuf },
    /// The operating system gave no randomness.
    #[error("the operating system gave no random bytes for a new key: {0}")]
    NoRandomness(String),
    /// More generations of a host's keys than anybody makes.
    #[error("folder {dir} has more than {limit} files host-*.key; keep the newest and move the others away")]
    TooMany { dir: PathBuf, limit: usize },
}

/// The unattended keys of one node.
pub struct NodeIdentity {
    transport_seed: Zeroizing<[u8; 32]>,
    account_seed: Zeroizing<[u8; 32]>,
    validator_seed: Zeroizing<[u8; 32]>,
    host_keys: HostKeys,
}

/// File of the account's key, in the folder with a node's keys.
pub const ACCOUNT_KEY_FILE: &str = "account.key";
/// File of the key that votes.
pub const VALIDATOR_KEY_FILE: &str = "validator.key";

impl NodeIdentity {
    /// Reads the keys in `dir`, making those that are missing (mode 0600).
    ///
    /// # Errors
    /// [`IdentityError`] when a file can't be made or read or is damaged; an existing file is never overwritten.
    pub fn load_or_create(dir: &Path) -> Result<Self, IdentityError> {
        fs::create_dir_all(dir).map_err(|source| IdentityError::Io {
            path: dir.to_owned(),
            action: "creating the folder",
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

    /// As [`Self::load_or_create`], for a node that is to run with them.
    ///
    /// # Errors
    /// Also [`IdentityError::Exposed`]. That is not mended here: their owner should know that they may have been read.
    pub fn load_private(dir: &Path) -> Result<Self, IdentityError> {
        let identity = Self::load_or_create(dir)?;
        if are_exposed(dir) {
            return Err(IdentityError::Exposed { dir: dir.to_owned() });
        }
        Ok(identity)
    }

    /// The libp2p key pair.
    ///
    /// # Errors
    /// [`IdentityError::NoRandomness`] never in practice: any 32 bytes are an Ed25519 seed.
    pub fn transport(&self) -> Result<Keypair, IdentityError> {
        let mut seed = Zeroizing::new(*self.transport_seed);
        Keypair::ed25519_from_bytes(&mut seed[..]).map_err(|error| IdentityError::NoRandomness(error.to_string()))
    }

    /// The same key, to sign what the ledger is told about it.
    #[must_use]
    pub fn transport_key(&self) -> SecretKey {
        SecretKey::from_seed(*self.transport_seed)
    }

    /// Signs this node's transactions.
    #[must_use]
    pub fn account(&self) -> SecretKey {
        SecretKey::from_seed(*self.account_seed)
    }

    /// Signs votes and headers; used only where genesis or an epoch names it.
    #[must_use]
    pub fn validator(&self) -> SecretKey {
        SecretKey::from_seed(*self.validator_seed)
    }

    /// Seals its agents' checkpoints. Made of the account's key, so that any backup opens them, however old.
    #[must_use]
    pub fn checkpoint_key(&self) -> Zeroizing<[u8; 32]> {
        Zeroizing::new(blake3::derive_key("mesh30k checkpoint key v1", &self.account_seed[..]))
    }

    /// What this node signs with as a host: batches and receipts, its agents' part included.
    #[must_use]
    pub const fn host_keys(&self) -> &HostKeys {
        &self.host_keys
    }
}

/// Whether a key file in `dir` grants anything to its group or to others.
#[must_use]
pub fn are_exposed(dir: &Path) -> bool {
    let files = dir.read_dir().into_iter().flatten().flatten().map(|file| file.path());
    let mut keys = files.filter(|path| path.extension().is_some_and(|ending| ending == "key"));
    keys.any(|path| path.metadata().is_ok_and(|file| file.permissions().mode() & 0o077 != 0))
}

/// The key of a node's account, for its operator: with it they spend what the node earned and say what it offers.
///
/// # Errors
/// [`IdentityError`] when the file is another key's, can't be read or is damaged.
pub fn read_account_key(path: &Path) -> Result<SecretKey, IdentityError> {
    if path.file_name().is_none_or(|name| name != ACCOUNT_KEY_FILE) {
        return Err(IdentityError::NotAccount { path: path.to_owned() });
    }
    Ok(SecretKey::from_seed(*read_seed(path)?))
}

fn load_or_create_seed(path: &Path) -> Result<Zeroizing<[u8; 32]>, IdentityError> {
    match read_seed(path) {
        Err(IdentityError::Io { source, .. }) if source.kind() == std::io::ErrorKind::NotFound => {
            create_whole_seed(path)
        }
        read => read,
    }
}

/// Written aside and then named: a process that is killed leaves a whole key or none.
fn create_whole_seed(path: &Path) -> Result<Zeroizing<[u8; 32]>, IdentityError> {
    let draft = path.with_extension(format!("key.{}", std::process::id()));
    // Of a killed process that had this number; if it stays, making it anew says so.
    let _ = fs::remove_file(&draft);
    let seed = create_seed(&draft)?;
    // Unlike renaming, linking replaces no key.
    let named = fs::hard_link(&draft, path).and(fs::remove_file(&draft));
    let synced = named.and_then(|()| fs::File::open(path.with_file_name("."))?.sync_all());
    synced.map(|()| seed).map_err(|source| IdentityError::Io { path: path.to_owned(), action: "creating", source })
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

pub(crate) fn create_seed(path: &Path) -> Result<Zeroizing<[u8; 32]>, IdentityError> {
    let mut seed = Zeroizing::new([0_u8; 32]);
    getrandom::fill(&mut seed[..]).map_err(|error| IdentityError::NoRandomness(error.to_string()))?;
    let io = |action| move |source| IdentityError::Io { path: path.to_owned(), action, source };
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path).map_err(io("creating"))?;
    let text = Zeroizing::new(hex::encode(&seed[..]));
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(io("writing"))?;
    Ok(seed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_survive_a_restart_and_differ_from_each_other() {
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
    fn a_damaged_key_file_is_refused_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("account.key");
        fs::write(&path, "not hex").unwrap();
        assert!(matches!(NodeIdentity::load_or_create(dir.path()), Err(IdentityError::Damaged { .. })));
        assert_eq!(fs::read_to_string(&path).unwrap(), "not hex");
    }

    #[test]
    fn no_node_runs_with_keys_that_others_can_read() {
        let dir = tempfile::tempdir().unwrap();
        NodeIdentity::load_private(dir.path()).unwrap();
        for (mode, is_refused) in [(0o640, true), (0o604, true), (0o400, false)] {
            fs::set_permissions(dir.path().join("validator.key"), fs::Permissions::from_mode(mode)).unwrap();
            let refusal = NodeIdentity::load_private(dir.path()).err();
            assert_eq!(matches!(refusal, Some(IdentityError::Exposed { .. })), is_refused, "{mode:o}: {refusal:?}");
        }
    }
}
