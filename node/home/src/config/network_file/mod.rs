//! The network file: everything that a node needs to join a mesh, signed by the network's
//! operators.
//!
//! Signatures cover the `network` object as compact JSON with sorted keys. Unknown keys are covered
//! too. Later versions can therefore add fields, but an attacker cannot.
//!
//! The `contacts` are not signed. A validator that serves the file lists the current validators
//! there, because validators may have been added or changed address since the edition was signed. A
//! false contact can only withhold blocks, because a node verifies everything that it receives.

mod description;
mod error;
mod renewal;

use std::path::Path;

use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::key_policy::MAX_KEYS;
use mesh30k_ledger::keys::{PublicKey, SecretKey, verify};
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::signing::{Domain, KeyedSignature, signing_hash};
use mesh30k_ledger::types::{Hash, TimeMs};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

pub use description::{BootstrapNode, NetworkDescription};
pub use error::NetworkFileError;
pub use renewal::checkpoint_of;

use super::addresses::check_address;
use super::schema::Value;

/// File format version. Increment it only for breaking changes.
const FORMAT: u64 = 1;

/// A network description with its signatures. The contents are untrusted until [`Self::verify`]
/// succeeds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkFile {
    description: NetworkDescription,
    /// The operators that the description proves.
    operators: Operators,
    envelope: Envelope,
}

/// The serialised form of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Envelope {
    format: u64,
    genesis_hash: Hash,
    signatures: Vec<KeyedSignature>,
    network: Json,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    contacts: Vec<String>,
}

/// The format version alone. It is parsed first, because every version has this field.
#[derive(Deserialize)]
struct AnyFormat {
    format: u64,
}

impl NetworkFile {
    /// Maximum size of a network file.
    pub const BYTES_MAX: u64 = 16 << 20;
    /// The entry of [`NetworkDescription::pages`] that holds the URL of the file itself.
    pub const JOIN_PAGE: &'static str = "join";

    /// Creates an unsigned file.
    ///
    /// # Errors
    /// Fails if the description exceeds a limit, or its proof of the operators is invalid.
    pub fn new(description: NetworkDescription) -> Result<Self, NetworkFileError> {
        let genesis_hash = description.genesis.hash();
        let network = serde_json::to_value(description)?;
        Self::open(Envelope {
            format: FORMAT,
            genesis_hash,
            signatures: Vec::new(),
            network,
            contacts: Vec::new(),
        })
    }

    /// Reads a file without verifying it.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or as for [`Self::parse`].
    pub fn read(path: &Path) -> Result<Self, NetworkFileError> {
        Self::parse(&mesh30k_text::read(path, Self::BYTES_MAX)?)
    }

    /// Parses a file's contents without verifying them.
    ///
    /// # Errors
    /// Fails if the text is too large, malformed, in a newer format, or inconsistent with its
    /// genesis.
    pub fn parse(text: &str) -> Result<Self, NetworkFileError> {
        at_most("bytes", text.len(), Self::BYTES_MAX as usize)?;
        match serde_json::from_str(text)? {
            AnyFormat { format: FORMAT } => Self::open(serde_json::from_str(text)?),
            AnyFormat { format } => Err(NetworkFileError::Format {
                found: format,
                known: FORMAT,
            }),
        }
    }

    fn open(mut envelope: Envelope) -> Result<Self, NetworkFileError> {
        envelope.network.sort_all_objects();
        let description = NetworkDescription::deserialize(&envelope.network)?;

        at_most("signatures", envelope.signatures.len(), MAX_KEYS)?;
        at_most(
            "operators",
            description.genesis.operators.keys.len(),
            MAX_KEYS,
        )?;
        at_most(
            "bootstrap addresses",
            description.addresses().count(),
            description::ADDRESSES_MAX,
        )?;
        at_most(
            "contacts",
            envelope.contacts.len(),
            description::ADDRESSES_MAX,
        )?;

        let found = description.genesis.hash();
        let named = envelope.genesis_hash;
        if found != named {
            return Err(NetworkFileError::GenesisHash { found, named });
        }

        let genesis = &description.genesis;
        let proven = description
            .operators_proof
            .as_ref()
            .map(|proof| proof.verify_operators(genesis))
            .transpose();
        let proven =
            proven.map_err(|error| NetworkFileError::UnprovenOperators(Box::new(error)))?;
        let operators = proven.unwrap_or_else(|| genesis.operators.clone());

        Ok(Self {
            description,
            operators,
            envelope,
        })
    }

    /// Serialises the file, preserving unknown keys.
    pub fn to_json(&self) -> String {
        let mut json = serde_json::json!(self.envelope);
        // This key is for people. Programs derive the label from the operators, so deleting it
        // hides nothing.
        if self.is_run_by_one_party() {
            json["run_by_one_party"] = Json::Bool(true);
        }
        format!("{json:#}\n")
    }

    /// Returns whether this is a public network on which one of the proven operators can act alone.
    pub fn is_run_by_one_party(&self) -> bool {
        self.operators.threshold <= 1 && !self.genesis().kind().is_membership_closed()
    }

    pub const fn description(&self) -> &NetworkDescription {
        &self.description
    }

    pub const fn genesis(&self) -> &Genesis {
        &self.description.genesis
    }

    /// Returns the operators who may sign this edition.
    pub const fn operators(&self) -> &Operators {
        &self.operators
    }

    /// Returns the multiaddresses of the bootstrap nodes, and then those of the other contacts.
    pub fn bootstrap(&self) -> Vec<String> {
        let mut addresses: Vec<String> = self.description.addresses().cloned().collect();
        for contact in &self.envelope.contacts {
            if check_address(contact).is_ok() && !addresses.contains(contact) {
                addresses.push(contact.clone());
            }
        }
        addresses
    }

    /// Returns the unsigned multiaddresses of the validators, as of the download or the renewal.
    pub fn contacts(&self) -> &[String] {
        &self.envelope.contacts
    }

    /// Replaces the contacts, dropping any above the limit. The signatures stay valid.
    #[must_use]
    pub fn with_contacts(mut self, contacts: impl IntoIterator<Item = String>) -> Self {
        self.envelope.contacts = contacts
            .into_iter()
            .take(description::ADDRESSES_MAX)
            .collect();
        self
    }

    /// Returns the node settings taken from this file: end time, bootstrap addresses and trusted
    /// checkpoint. Later editions may change them.
    pub fn settings(&self) -> Vec<(&'static str, Value)> {
        let checkpoint = self
            .description
            .checkpoint
            .map(|checkpoint| checkpoint.to_string())
            .unwrap_or_default();
        let ends_ms = self
            .description()
            .ends
            .and_then(|ends| i64::try_from(ends.0).ok())
            .unwrap_or(0);
        vec![
            ("network.ends_ms", Value::Integer(ends_ms)),
            ("network.bootstrap", Value::List(self.bootstrap())),
            ("network.checkpoint", Value::Text(checkpoint)),
        ]
    }

    /// Returns a fingerprint for people to compare: the first 160 bits of the genesis hash, in
    /// groups of hex digits.
    ///
    /// All editions have the same fingerprint. It also pins the signers, because they are proven
    /// from the genesis.
    pub fn fingerprint(&self) -> String {
        self.envelope
            .genesis_hash
            .0
            .chunks(2)
            .take(10)
            .map(hex::encode)
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// Returns the fingerprint as it appears in the fragment of a URL.
    pub fn fingerprint_fragment(&self) -> String {
        self.fingerprint().replace(' ', "")
    }

    /// Returns the URL at which this file is published, with its fingerprint, if the file names
    /// one.
    pub fn join_url(&self) -> Option<String> {
        Some(format!(
            "{}#{}",
            self.description.pages.get(Self::JOIN_PAGE)?,
            self.fingerprint_fragment()
        ))
    }

    /// Adds an operator's signature and drops any invalid signatures.
    ///
    /// # Errors
    /// Fails if the key is not an operator key.
    pub fn sign(&mut self, secret: &SecretKey) -> Result<(), NetworkFileError> {
        let signature = secret.sign(self.signing_hash().as_bytes());
        self.add_signature(KeyedSignature {
            key: secret.public(),
            signature,
        })
    }

    /// Like [`Self::sign`], for a signature over [`Self::signing_hash`] that was made elsewhere.
    ///
    /// # Errors
    /// Fails if the key is not an operator key.
    pub fn add_signature(&mut self, own: KeyedSignature) -> Result<(), NetworkFileError> {
        if !self.operators.keys.contains(&own.key) {
            return Err(NetworkFileError::NoOperator(own.key));
        }
        self.envelope.signatures.push(own);
        self.envelope.signatures = self.valid_signatures();
        Ok(())
    }

    /// Returns the operators with valid signatures.
    pub fn signers(&self) -> Vec<PublicKey> {
        self.valid_signatures()
            .iter()
            .map(|signed| signed.key)
            .collect()
    }

    /// Checks that enough operators signed the file, ignoring its validity period. The file of a
    /// private mesh needs no signature, because each member writes its own, from a genesis that the
    /// invitation token pins.
    ///
    /// # Errors
    /// [`NetworkFileError::Forged`] or [`NetworkFileError::TooFewSignatures`].
    pub fn verify_signatures(&self) -> Result<(), NetworkFileError> {
        let found = self.valid_signatures().len();
        let threshold = self.operators.threshold.max(1);
        if found >= usize::from(threshold) || self.genesis().kind().is_membership_closed() {
            Ok(())
        } else if found < self.envelope.signatures.len() {
            Err(NetworkFileError::Forged)
        } else {
            Err(NetworkFileError::TooFewSignatures { found, threshold })
        }
    }

    /// Checks that a node may join with this file at time `now`.
    ///
    /// # Errors
    /// As for [`Self::verify_signatures`]. Also fails if the network has ended or not started, the
    /// file has expired, or the protocol version is too new.
    pub fn verify(&self, now: TimeMs) -> Result<(), NetworkFileError> {
        self.verify_signatures()?;
        self.description.check_joinable(now)
    }

    /// Checks that this file may replace the trusted file `known`. It must be identical, a later
    /// edition, or signed by newer operators. In the last case the edition number is ignored,
    /// because the former operators could have used the highest possible number.
    ///
    /// # Errors
    /// [`NetworkFileError::Foreign`], [`NetworkFileError::EarlierOperators`],
    /// [`NetworkFileError::Superseded`], or as for [`Self::verify_signatures`].
    pub fn check_successor_of(&self, known: &Self) -> Result<(), NetworkFileError> {
        if self.envelope.genesis_hash != known.envelope.genesis_hash {
            return Err(NetworkFileError::Foreign {
                found: self.fingerprint(),
                known: known.fingerprint(),
            });
        }

        self.verify_signatures()?;
        if self.operators != known.operators {
            let found = self.description.operators_height();
            let known = known.description.operators_height();
            return if found > known {
                Ok(())
            } else {
                Err(NetworkFileError::EarlierOperators { found, known })
            };
        }

        let found = self.description.edition;
        let newest = known.description.edition;
        if found <= newest && self.envelope.network != known.envelope.network {
            return Err(NetworkFileError::Superseded {
                found,
                known: newest,
            });
        }
        Ok(())
    }

    /// Returns the hash that operators sign.
    pub fn signing_hash(&self) -> Hash {
        signing_hash(
            Domain::NetworkFile,
            &self.genesis().context(),
            self.envelope.network.to_string().as_bytes(),
        )
    }

    /// Returns the valid signatures, at most one per operator.
    fn valid_signatures(&self) -> Vec<KeyedSignature> {
        let message = self.signing_hash();
        let operators = &self.operators.keys;
        let mut valid = self.envelope.signatures.clone();
        valid.retain(|signed| {
            operators.contains(&signed.key)
                && verify(&signed.key, message.as_bytes(), &signed.signature)
        });
        valid.sort_by_key(|signed| signed.key);
        valid.dedup_by_key(|signed| signed.key);
        valid
    }
}

const fn at_most(what: &'static str, found: usize, limit: usize) -> Result<(), NetworkFileError> {
    if found > limit {
        Err(NetworkFileError::TooMany { what, limit })
    } else {
        Ok(())
    }
}
