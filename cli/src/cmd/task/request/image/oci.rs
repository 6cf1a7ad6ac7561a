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
    /// The lowest level of the instruction set that a machine needs, such as `v3`.
    variant: Option<String>,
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

impl Index {
    /// Returns the builds that may run on every Linux machine with this architecture. Those that
    /// state no platform come last, and only their configuration tells.
    pub(super) fn candidates(&self, architecture: &str) -> Vec<Digest> {
        let stated = self.manifests.iter().filter(|build| {
            build
                .platform
                .as_ref()
                .is_some_and(|target| target.is_linux_on(architecture) && target.is_baseline())
        });
        let unstated = self.manifests.iter().filter(|it| it.platform.is_none());
        stated.chain(unstated).map(|build| build.digest).collect()
    }
}

impl Target {
    pub(super) fn is_linux_on(&self, architecture: &str) -> bool {
        self.os == "linux" && self.architecture == architecture
    }

    /// Returns whether every processor of its architecture has the instructions that it needs.
    pub(super) fn is_baseline(&self) -> bool {
        let variant = self.variant.as_deref().unwrap_or_default();
        matches!(
            (self.architecture.as_str(), variant),
            (_, "") | ("amd64", "v1") | ("arm64", "8" | "v8" | "v8.0")
        )
    }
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
        write!(formatter, "{}/{}", self.os, self.architecture)?;
        match &self.variant {
            Some(variant) if !self.is_baseline() => write!(formatter, "/{variant}"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn builds_for_newer_processors_are_skipped() {
        let digest = |number: u8| Digest::of(&[number]);
        let linux = |architecture: &str, variant: Option<&str>| {
            Some(json!({ "os": "linux", "architecture": architecture, "variant": variant }))
        };
        let platforms = [
            None,
            linux("amd64", Some("v4")),
            linux("arm64", Some("v9")),
            linux("arm64", Some("v8")),
            linux("amd64", None),
        ];
        let builds = Vec::from_iter((0..).zip(platforms).map(|(number, platform)| {
            json!({ "digest": digest(number).to_string(), "size": 1, "platform": platform })
        }));
        let index: Index = serde_json::from_value(json!({ "manifests": builds })).unwrap();

        assert_eq!(index.candidates("amd64"), [4, 0].map(digest));
        assert_eq!(index.candidates("arm64"), [3, 0].map(digest));
    }
}
