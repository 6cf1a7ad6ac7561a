//! Keystore for named user and operator keys, encrypted at rest. It is a directory with one file
//! per key.
//!
//! Signing requires the passphrase, but listing keys does not. An entry can also refer to a key
//! whose secret is elsewhere; see [`KeyKind`]. A node's own unencrypted keys are in `identity.rs`.

mod changes;
mod error;
mod file;
mod hex_field;
mod kdf;
mod name;
mod passphrase;
mod phrase;
mod reference;
mod rotation;
mod sealed;
mod store;

pub use error::KeystoreError;
pub use kdf::Kdf;
pub use name::KeyName;
pub use passphrase::{PASSPHRASE_VARIABLE, Passphrase};
pub use phrase::{PhraseError, RecoveryPhrase};
pub use reference::KeyKind;
pub use rotation::RotationLock;
pub use sealed::{SealedError, SealedReader, SealedWriter};
pub use store::{KeyEntry, Keystore, Unlocked};

#[cfg(test)]
mod tests;
