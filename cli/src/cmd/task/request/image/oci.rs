//! The parts of the OCI image format that we read
//! (<https://github.com/opencontainers/image-spec/tree/v1.1.0>). Docker's manifests have the same
//! fields.

use std::fmt;
use std::str::FromStr;

use anyhow::{Result, anyhow};
use mesh30k_ledger::types::Hash;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

/// A SHA-256 hash, written as `sha256:HEX`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Digest(pub(super) Hash);

/// The document that a registry returns for an image's name.
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum Document {
    Index(Index),
    Manifest(Manifest),
}

/// The builds of one image for several platforms.
#[derive(Deserialize)]
pub(super) struct Index {
    pub(super) manifests: Vec<Descriptor>,
}

#[derive(Deserialize)]
pub(super) struct Manifest {
    pub(super) config: Descriptor,
    /// The lowest layer comes first.
    pub(super) layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
pub(super) struct Descriptor {
    pub(super) digest: Digest,
    /// In bytes.
    pub(super) size: u64,
    pub(super) platform: Option<Target>,
}

/// The machines for which an image was built.
#[derive(Deserialize)]
pub(super) struct Target {
    pub(super) os: String,
    pub(super) architecture: String,
}

#[derive(Deserialize)]
pub(super) struct Configuration {
    #[serde(flatten)]
    pub(super) target: Target,
    pub(super) config: Option<Defaults>,
}

/// What an image says about its programs. Docker writes `null` for a missing value.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Defaults {
    pub(super) env: Option<Vec<String>>,
    pub(super) entrypoint: Option<Vec<String>>,
    pub(super) working_dir: Option<String>,
}

impl Digest {
    pub(super) fn of(bytes: &[u8]) -> Self {
        Self(Hash(Sha256::digest(bytes).into()))
    }
}

impl FromStr for Digest {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let hash = text
            .strip_prefix("sha256:")
            .and_then(|digits| digits.parse().ok());
        hash.map(Self).ok_or_else(|| {
            anyhow!("{text:?} is not a digest; write sha256: and 64 hexadecimal digits")
        })
    }
}

impl TryFrom<String> for Digest {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "sha256:{}", self.0)
    }
}

impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.os, self.architecture)
    }
}
