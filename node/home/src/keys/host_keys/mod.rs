//! Rotatable signing keys for a host and its agents.
//!
//! Each rotation creates a new set of keys, called a generation. The ledger records the current
//! public key of the host and of each agent. The node keeps all generations and always signs with
//! the key on the ledger. An interrupted rotation therefore loses nothing. A duty in the node
//! performs the rotation.

mod active_key;
mod generation;
mod store;

pub use active_key::ActiveHostKey;
pub use generation::Generation;
pub use store::HostKeys;
