//! The envelope that wraps every mesh message.

use super::{Extensions, Hlc, MessageId};
use crate::time::MeshTimeUs;
use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::codec::{self, CodecError};
use mesh30k_ledger::keys::{self, PublicKey, SecretKey, Signature};
use mesh30k_ledger::signing::{ChainContext, Domain, signing_hash};
use mesh30k_ledger::types::Hash;

/// The version of the envelope's format.
pub const PROTOCOL_VERSION: u16 = 1;
/// Maximum size of an encoded envelope (1 MiB). Larger data is fetched by its hash.
pub const MAX_ENVELOPE_BYTES: usize = 1 << 20;
/// Maximum size of a body, in bytes. It leaves space for the header, the signature and the largest
/// possible extensions.
pub const MAX_BODY_BYTES: usize = MAX_ENVELOPE_BYTES - (128 << 10);

/// A mesh message: a header that any relay can validate, and a body for the recipient.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Envelope {
    /// Protocol version. It is the first field in the encoding of every version.
    pub version: u16,
    /// Digest of the message's chain. See [`context_digest`].
    pub chain: Hash,
    /// Message id, used for deduplication.
    pub id: MessageId,
    /// The sender's hybrid logical timestamp. The receiver advances its own clock past this value,
    /// so a response has a later timestamp than its request.
    pub hlc: Hlc,
    /// Mesh time at which the message expires.
    pub expires: MeshTimeUs,
    /// Optional fields for forward compatibility. Unknown extensions are covered by the signature
    /// and relayed unchanged.
    pub extensions: Extensions,
    /// The payload, in the encoding defined by its lane.
    pub body: Vec<u8>,
    /// The author's signature. It is needed if the message is relayed or stored, because the
    /// connection then no longer authenticates the author.
    pub signature: Option<EnvelopeSignature>,
}

/// The signer's key and its signature over all other fields of an envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct EnvelopeSignature {
    pub key: PublicKey,
    /// Signature over the hash of the envelope with its signature field set to `None`.
    pub signature: Signature,
}

/// The reason why a message was rejected. Variants are in the order of the checks.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// The message exceeds the size limit.
    #[error("message has {bytes} bytes, limit is {limit}")]
    TooLarge { bytes: usize, limit: usize },
    /// The message is too short to contain a version.
    #[error("message has {bytes} bytes, too short to contain a protocol version")]
    NoVersion { bytes: usize },
    /// This build does not support the version.
    #[error(
        "unsupported envelope version {version}; this node supports version {PROTOCOL_VERSION}"
    )]
    UnknownVersion { version: u16 },
    /// The input is not a canonically encoded envelope.
    #[error("message is not a canonically encoded envelope")]
    Codec(#[from] CodecError),
    /// The message belongs to another chain.
    #[error("message is for chain context {found}, this node is on {expected}")]
    WrongChain { found: Hash, expected: Hash },
    /// The message has expired.
    #[error("message expired {late_us} us ago")]
    Expired { late_us: i64 },
    /// The message requires a signature but has none.
    #[error("message {id} is not signed")]
    Unsigned { id: MessageId },
    /// The signature is invalid.
    #[error("message {id} has a bad signature by key {key}")]
    BadSignature { id: MessageId, key: PublicKey },
}

/// Returns the digest that identifies a chain (its id and genesis hash) in envelopes.
pub fn context_digest(context: &ChainContext) -> Hash {
    Hash::derive("mesh30k envelope chain v1", &[&codec::encode(context)])
}

impl Envelope {
    /// Decodes an envelope. Checks the size first, then the version, then the canonical encoding.
    ///
    /// # Errors
    /// Returns [`WireError::TooLarge`], [`WireError::NoVersion`], [`WireError::UnknownVersion`] or
    /// [`WireError::Codec`].
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        if bytes.len() > MAX_ENVELOPE_BYTES {
            return Err(WireError::TooLarge {
                bytes: bytes.len(),
                limit: MAX_ENVELOPE_BYTES,
            });
        }
        let Some(head) = bytes.first_chunk::<2>() else {
            return Err(WireError::NoVersion { bytes: bytes.len() });
        };
        match u16::from_le_bytes(*head) {
            PROTOCOL_VERSION => Ok(codec::decode(bytes, MAX_ENVELOPE_BYTES)?),
            version => Err(WireError::UnknownVersion { version }),
        }
    }

    /// Creates an unsigned message with this build's protocol version.
    pub const fn new(
        chain: Hash,
        id: MessageId,
        hlc: Hlc,
        expires: MeshTimeUs,
        body: Vec<u8>,
    ) -> Self {
        Self {
            version: PROTOCOL_VERSION,
            chain,
            id,
            hlc,
            expires,
            extensions: Extensions::new(),
            body,
            signature: None,
        }
    }

    /// Returns the canonical encoding.
    ///
    /// # Errors
    /// Returns [`WireError::TooLarge`] if the encoding exceeds the size limit.
    pub fn encode(&self) -> Result<Vec<u8>, WireError> {
        let bytes = codec::encode(self);
        if bytes.len() > MAX_ENVELOPE_BYTES {
            return Err(WireError::TooLarge {
                bytes: bytes.len(),
                limit: MAX_ENVELOPE_BYTES,
            });
        }
        Ok(bytes)
    }

    /// Checks the chain and the expiry. These checks are cheap, so run them before any other
    /// processing.
    ///
    /// # Errors
    /// Returns [`WireError::WrongChain`] or [`WireError::Expired`].
    pub fn check(&self, chain: Hash, now: MeshTimeUs) -> Result<(), WireError> {
        if self.chain != chain {
            return Err(WireError::WrongChain {
                found: self.chain,
                expected: chain,
            });
        }
        if self.expires <= now {
            return Err(WireError::Expired {
                late_us: now.since_us(self.expires),
            });
        }
        Ok(())
    }

    /// Signs the message for `domain`, replacing any signature.
    #[must_use]
    pub fn sign(mut self, domain: Domain, context: &ChainContext, secret: &SecretKey) -> Self {
        self.signature = None;
        let hash = signing_hash(domain, context, &codec::encode(&self));
        self.signature = Some(EnvelopeSignature {
            key: secret.public(),
            signature: secret.sign(&hash.0),
        });
        self
    }

    /// Verifies the signature for `domain` and returns the signer's key. The caller must check that
    /// the key is authorised.
    ///
    /// # Errors
    /// Returns [`WireError::Unsigned`] or [`WireError::BadSignature`].
    pub fn signer(&self, domain: Domain, context: &ChainContext) -> Result<PublicKey, WireError> {
        let Some(EnvelopeSignature { key, signature }) = self.signature else {
            return Err(WireError::Unsigned { id: self.id });
        };
        let unsigned = Self {
            signature: None,
            ..self.clone()
        };
        let hash = signing_hash(domain, context, &codec::encode(&unsigned));
        if !keys::verify(&key, &hash.0, &signature) {
            return Err(WireError::BadSignature { id: self.id, key });
        }
        Ok(key)
    }
}
