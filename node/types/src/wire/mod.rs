//! Wire format of mesh messages.
//!
//! Every message is wrapped in an [`Envelope`], so that any node can validate and relay it without
//! understanding the body. The envelope carries the protocol version, a digest of the chain, a
//! unique [`MessageId`], a hybrid logical timestamp ([`Hlc`]), an expiry time, optional
//! [`Extensions`] and an optional signature.
//!
//! A node's [`EnvelopeCodec`] wraps outgoing bodies. For incoming bytes, it checks the size,
//! version, encoding, chain and expiry. The caller then verifies the signature with
//! [`Envelope::signer`] and drops duplicates with [`SeenIds`], because delivery is at least once.
//!
//! The encoding is canonical: each envelope has exactly one valid byte representation. The version
//! is always the first field, so a node can tell a later version from garbage.

mod envelope;
mod envelope_codec;
mod extensions;
mod hlc;
mod message_id;
mod seen;
#[cfg(test)]
mod tests;

pub use envelope::{
    Envelope, EnvelopeSignature, MAX_BODY_BYTES, MAX_ENVELOPE_BYTES, PROTOCOL_VERSION, WireError,
    context_digest,
};
pub use envelope_codec::EnvelopeCodec;
pub use extensions::{Extensions, ExtensionsError, MAX_EXTENSION_BYTES, MAX_EXTENSIONS};
pub use hlc::{Hlc, HlcClock, HlcError, MAX_AHEAD_US};
pub use message_id::{MessageId, MessageIdSource};
pub use seen::{Seen, SeenIds};
