//! The network file: all a newcomer needs to know of a mesh, signed by its operators.
//!
//! Signed is the object `network` as compact JSON with sorted keys, also those keys that this program does not know: later programs
//! may say more, and nobody else can.

mod description;
mod error;

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::key_policy::MAX_KEYS;
use mesh30k_ledger::keys::{PublicKey, SecretKey, verify};
use mesh30k_ledger::signing::{Domain, KeyedSignature, signing_hash};
use mesh30k_ledger::types::{Hash, TimeMs};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

pub use description::{BootstrapNode, NetworkDescription};
pub use error::NetworkFileError;

use crate::schema::Value;

/// Rises only with a change that older programs must not overlook.
const FORMAT: u64 = 1;

/// A network's description with the signatures it has so far. Nothing in it is to be believed before [`Self::verify`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkFile {
    description: NetworkDescription,
    envelope: Envelope,
}

/// The file as it is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Envelope {
    format: u64,
    genesis_hash: Hash,
    signatures: Vec<KeyedSignature>,
    network: Json,
}

/// What all formats have in common.
#[derive(Deserialize)]
struct AnyFormat {
    format: u64,
}

impl NetworkFile {
    /// Largest network file.
    pub const BYTES_MAX: u64 = 16 << 20;

    /// A file that nobody has signed yet.
    ///
    /// # Errors
    /// A description beyond its limits.
    pub fn new(description: NetworkDescription) -> Result<Self, NetworkFileError> {
        let (genesis_hash, network) = (description.genesis.hash(), serde_json::to_value(description)?);
        Self::open(Envelope { format: FORMAT, genesis_hash, signatures: Vec::new(), network })
    }

    /// Reads a file; does not verify it.
    ///
    /// # Errors
    /// It can't be read, or as [`Self::parse`].
    pub fn read(path: &Path) -> Result<Self, NetworkFileError> {
        let mut text = String::new();
        let read = File::open(path).and_then(|file| file.take(Self::BYTES_MAX + 1).read_to_string(&mut text));
        read.map_err(|source| NetworkFileError::Read { path: path.to_owned(), source })?;
        Self::parse(&text)
    }

    /// Takes a file's text; does not verify it.
    ///
    /// # Errors
    /// Too large, no network file, of a later format, or at odds with itself.
    pub fn parse(text: &str) -> Result<Self, NetworkFileError> {
        at_most("bytes", text.len(), Self::BYTES_MAX as usize)?;
        // Windows puts a mark before text.
        let text = text.strip_prefix('\u{feff}').unwrap_or(text);
        match serde_json::from_str(text)? {
            AnyFormat { format: FORMAT } => Self::open(serde_json::from_str(text)?),
            AnyFormat { format } => Err(NetworkFileError::Format { found: format, known: FORMAT }),
        }
    }

    fn open(mut envelope: Envelope) -> Result<Self, NetworkFileError> {
        envelope.network.sort_all_objects();
        let description = NetworkDescription::deserialize(&envelope.network)?;
        at_most("signatures", envelope.signatures.len(), MAX_KEYS)?;
        at_most("operators", description.genesis.operators.keys.len(), MAX_KEYS)?;
        at_most("bootstrap addresses", description.addresses().count(), description::ADDRESSES_MAX)?;
        let (found, named) = (description.genesis.hash(), envelope.genesis_hash);
        if found != named {
            return Err(NetworkFileError::GenesisHash { found, named });
        }
        Ok(Self { description, envelope })
    }

    /// The file's text, with the keys that this program does not know.
    #[must_use]
    pub fn to_json(&self) -> String {
        format!("{:#}\n", serde_json::json!(self.envelope))
    }

    #[must_use]
    pub const fn description(&self) -> &NetworkDescription {
        &self.description
    }

    #[must_use]
    pub const fn genesis(&self) -> &Genesis {
        &self.description.genesis
    }

    /// Multiaddresses of nodes to meet first.
    #[must_use]
    pub fn bootstrap(&self) -> Vec<String> {
        self.description.addresses().cloned().collect()
    }

    /// The settings of a node that a later edition may change: bootstrap addresses and checkpoint.
    #[must_use]
    pub fn settings(&self) -> Vec<(&'static str, Value)> {
        let checkpoint = self.description.checkpoint.map(|checkpoint| checkpoint.to_string()).unwrap_or_default();
        let ends_ms = self.description().ends.and_then(|ends| i64::try_from(ends.0).ok()).unwrap_or(0);
        vec![
            ("network.ends_ms", Value::Integer(ends_ms)),
            ("network.bootstrap", Value::List(self.bootstrap())),
            ("network.checkpoint", Value::Text(checkpoint)),
        ]
    }

    /// What people compare: 160 bits of the genesis hash, in groups. It is the same for all editions, and fixes who signs them.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        self.envelope.genesis_hash.0.chunks(2).take(10).map(hex::encode).collect::<Vec<_>>().join(" ")
    }

    /// Adds an operator's signature; those that don't hold are left out.
    ///
    /// # Errors
    /// The key is no operator's.
    pub fn sign(&mut self, secret: &SecretKey) -> Result<(), NetworkFileError> {
        let key = secret.public();
        if !self.genesis().operators.keys.contains(&key) {
            return Err(NetworkFileError::NoOperator(key));
        }
        let own = KeyedSignature { key, signature: secret.sign(self.signing_hash().as_bytes()) };
        self.envelope.signatures.push(own);
        self.envelope.signatures = self.valid_signatures();
        Ok(())
    }

    /// The operators whose signatures hold.
    #[must_use]
    pub fn signers(&self) -> Vec<PublicKey> {
        self.valid_signatures().iter().map(|signed| signed.key).collect()
    }

    /// Whether enough of its operators signed it, whatever the time.
    ///
    /// # Errors
    /// [`NetworkFileError::Forged`] or [`NetworkFileError::TooFewSignatures`].
    pub fn verify_signatures(&self) -> Result<(), NetworkFileError> {
        let (found, threshold) = (self.valid_signatures().len(), self.genesis().operators.threshold.max(1));
        if found >= usize::from(threshold) {
            Ok(())
        } else if found < self.envelope.signatures.len() {
            Err(NetworkFileError::Forged)
        } else {
            Err(NetworkFileError::TooFewSignatures { found, threshold })
        }
    }

    /// Whether a newcomer may join by it at `now`.
    ///
    /// # Errors
    /// As [`Self::verify_signatures`]; ended, expired, not started, or of a later protocol.
    pub fn verify(&self, now: TimeMs) -> Result<(), NetworkFileError> {
        self.verify_signatures()?;
        self.description.is_open(now)
    }

    /// Whether it may take the place of a file that is trusted: the same one, or a later edition by the same operators.
    ///
    /// # Errors
    /// [`NetworkFileError::Foreign`], as [`Self::verify_signatures`], or [`NetworkFileError::Superseded`].
    pub fn may_succeed(&self, known: &Self) -> Result<(), NetworkFileError> {
        // The genesis names the operators: under the same one, they are those known before.
        if self.envelope.genesis_hash != known.envelope.genesis_hash {
            return Err(NetworkFileError::Foreign { found: self.fingerprint(), known: known.fingerprint() });
        }
        self.verify_signatures()?;
        let (found, newest) = (self.description.edition, known.description.edition);
        if found <= newest && self.envelope.network != known.envelope.network {
            return Err(NetworkFileError::Superseded { found, known: newest });
        }
        Ok(())
    }

    fn signing_hash(&self) -> Hash {
        signing_hash(Domain::NetworkFile, &self.genesis().context(), self.envelope.network.to_string().as_bytes())
    }

    /// At most one of each operator.
    fn valid_signatures(&self) -> Vec<KeyedSignature> {
        let (message, operators) = (self.signing_hash(), &self.genesis().operators.keys);
        let mut valid = self.envelope.signatures.clone();
        valid.retain(|one| operators.contains(&one.key) && verify(&one.key, message.as_bytes(), &one.signature));
        valid.sort_by_key(|one| one.key);
        valid.dedup_by_key(|one| one.key);
        valid
    }
}

const fn at_most(what: &'static str, found: usize, limit: usize) -> Result<(), NetworkFileError> {
    if found > limit { Err(NetworkFileError::TooMany { what, limit }) } else { Ok(()) }
}
