//! Local key storage for nodes and users.
//!
//! A node must start unattended, whereas a person's keys should be protected by a passphrase. This
//! module stores the two kinds separately:
//!
//! - [`identity`] holds a node's transport, account and validator keys. They are unencrypted files
//!   that only their owner can access.
//! - [`host_keys`] holds the rotatable keys with which a host and its agents sign heartbeats and
//!   receipts. They are stored beside the identity keys.
//! - [`keystore`] holds named user and operator keys, encrypted with ChaCha20-Poly1305 under a key
//!   derived from the passphrase with Argon2id.
//!
//! Key files are created with mode 0600, and creating a key never overwrites an existing one.
//! Rotation keeps the old keys, so an interrupted rotation loses nothing. Secret seeds are zeroised
//! on drop.

pub mod host_keys;
pub mod identity;
pub mod keystore;
