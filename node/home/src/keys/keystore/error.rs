//! Keystore errors.

use std::path::{Path, PathBuf};

use mesh30k_text::CommandLine;

use super::reference::KeyKind;

/// An error in creating, finding, reading or unlocking a key.
#[derive(Debug, thiserror::Error)]
pub enum KeystoreError {
    /// The key name is not a safe, unambiguous file name.
    #[error(
        "invalid key name {name:?}: use 1 to 64 characters from a-z, 0-9, '-' and '_', starting \
         with a letter or digit"
    )]
    BadName { name: String },
    /// A key with this name already exists. Keys are never overwritten.
    #[error("there is already a key named {name} ({path}); choose another name")]
    Exists { name: String, path: PathBuf },
    /// No key has this name.
    #[error("there is no key named {name} in {dir}{}", hint(nearest.as_deref()))]
    NotFound {
        name: String,
        dir: PathBuf,
        /// The most similar existing name, if any is close.
        nearest: Option<String>,
    },
    /// The command needs a secret key, or a single public key, and the entry has none.
    #[error("{name} {}", without_secret(*kind))]
    NoSecret { name: String, kind: KeyKind },
    /// The passphrase does not decrypt the key.
    #[error("wrong passphrase for key {name} ({path})")]
    WrongPassphrase { name: String, path: PathBuf },
    #[error(
        "key file {path} has format {found}, but this program supports formats up to {supported}; \
         install a newer mesh30k"
    )]
    Newer {
        path: PathBuf,
        found: u64,
        supported: u32,
    },
    /// The file is corrupt.
    #[error("key file {path} is damaged or not a mesh30k key ({reason}); restore it from a backup")]
    Damaged { path: PathBuf, reason: String },
    /// Other users can read or write the file.
    #[error(
        "key file {path} can be read by others (mode {mode:03o}); run: {}",
        CommandLine::new("chmod 600").path(path)
    )]
    Exposed { path: PathBuf, mode: u32 },
    /// The passphrase is missing or invalid.
    #[error("passphrase: {reason}")]
    Passphrase { reason: String },
    /// The operating system's random number generator failed.
    #[error("failed to get random bytes for a new key from the operating system: {reason}")]
    NoRandomness { reason: String },
    /// The directory contains too many key files.
    #[error("{dir} contains more than {limit} key files")]
    TooMany { dir: PathBuf, limit: usize },
    /// The key has a pending replacement.
    #[error(
        "the rotation of key {name} is unfinished; run `mesh30k wallet key rotate {name}` first"
    )]
    Rotating { name: String },
    /// Another process is changing a key in this keystore.
    #[error("another process is changing a key in {dir}; wait for it to finish and try again")]
    Busy { dir: PathBuf },
    /// A file system operation failed.
    #[error("{action} {path} failed")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

/// The reason why the content of a key file is invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Defect {
    #[error("format version {found}; this program supports version {supported}")]
    Version { found: u32, supported: u32 },
    #[error("its KDF parameters are too high: {memory_kib} KiB, {passes} passes, {lanes} lanes")]
    KdfTooCostly {
        memory_kib: u32,
        passes: u32,
        lanes: u32,
    },
    #[error("{0}")]
    Kdf(argon2::Error),
    #[error("{0}")]
    Cipher(chacha20poly1305::Error),
    #[error("the decrypted seed has {bytes} bytes, expected 32")]
    SeedLength { bytes: usize },
    #[error("its public key does not match its secret key")]
    KeyMismatch,
    #[error("a {kind} entry cannot consist of {keys} public keys")]
    KeyCount { kind: KeyKind, keys: usize },
    #[error("its threshold or its keys are invalid")]
    Policy,
}

impl Defect {
    /// Returns the error for the file at `path`.
    pub(super) fn in_file(&self, path: &Path) -> KeystoreError {
        KeystoreError::Damaged {
            path: path.to_owned(),
            reason: self.to_string(),
        }
    }
}

const fn without_secret(kind: KeyKind) -> &'static str {
    match kind {
        KeyKind::Multisig => {
            "is a multisig account, not a single key; write the transaction with --offline FILE, \
             and let its keys sign with `mesh30k wallet tx sign`"
        }
        KeyKind::SshAgent => {
            "is in ssh-agent, so the keystore cannot read or replace its secret key"
        }
        KeyKind::WatchOnly | KeyKind::Encrypted => {
            "has no secret key on this machine; write the transaction with --offline FILE, and run \
             `mesh30k wallet tx sign` where the key is"
        }
    }
}

fn hint(nearest: Option<&str>) -> String {
    match nearest {
        Some(name) => format!("; did you mean {name}?"),
        None => String::new(),
    }
}
