//! The lock file: the exact packages of an environment, as JSON.

use std::fmt;
use std::str::FromStr;

use mesh30k_ledger::types::Hash;
use mesh30k_types::failure::Failure;
use mesh30k_types::native::ENVIRONMENT_BYTES_MAX;
use serde::{Deserialize, Serialize};

/// The exact packages of an environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lock {
    /// In the order of installation.
    pub conda: Vec<CondaPackage>,
    pub pip: Option<PipLock>,
    /// The hash of a tar archive with the requester's changes to the conda packages. It is among the
    /// environment's `wheels`, under the name [`Changes::NAME`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<Hash>,
}

/// The format of [`Lock::changes`]. The archive has the changed files, and two lists of paths that
/// each end with NUL. All paths are relative to the prefix.
pub struct Changes;

impl Changes {
    /// No package has this name, because a normalised name has no dot.
    pub const NAME: &str = "changes.tar";
    /// Lists the deleted files.
    pub const DELETED: &str = ".mesh30k-deleted";
    /// Lists the files in which the host replaces [`Self::PLACEHOLDER`] with its prefix.
    pub const RELOCATED: &str = ".mesh30k-relocated";
    /// Stands for the prefix.
    pub const PLACEHOLDER: &str = "@MESH30K_PREFIX@";
}

/// An archive in a conda channel. Its address has no credentials.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CondaPackage {
    pub url: String,
    pub sha256: String,
}

/// The Python packages that conda does not provide.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PipLock {
    pub python: PythonVersion,
    /// The oldest patch release of that Python which all wheels accept.
    #[serde(default)]
    pub python_patch_min: u8,
    /// The patch release in the requester's environment. A host uses it if it has it or can install
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python_patch: Option<u8>,
    /// Whether the requester's Python also sees the packages of its Linux distribution. The job then
    /// sees the host's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_system_packages: bool,
    pub wheels: Vec<Wheel>,
}

/// A release of a Python package. Unless it is sent, each host takes it from its own index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wheel {
    pub name: String,
    pub version: String,
    /// One hash for each file of the release.
    pub sha256: Vec<String>,
    /// Whether the file is among the environment's `wheels`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_sent: bool,
}

/// A minor version of Python 3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PythonVersion {
    pub minor: u8,
}

/// Why hosts would refuse a lock file.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error("the lock file is malformed: {:.300}", .0.to_string())]
    Json(#[from] serde_json::Error),
    #[error("the lock file is empty; list at least one package")]
    Empty,
    #[error(
        "the lock file has {0} bytes, but the limit is {ENVIRONMENT_BYTES_MAX}; use fewer packages"
    )]
    TooLarge(usize),
    #[error(
        "cannot lock {0:.300}: a conda package needs a plain HTTP or HTTPS address and a SHA-256 \
         hash"
    )]
    Conda(String),
    #[error("cannot lock {0:.300}: a Python package needs a version and a SHA-256 hash")]
    Wheel(String),
    #[error("`{0:.30}` is not a version of Python 3; give one such as 3.12")]
    Python(String),
}

impl Lock {
    pub(super) fn parse(bytes: &[u8]) -> Result<Self, LockError> {
        let lock: Self = serde_json::from_slice(bytes)?;
        lock.check()?;
        Ok(lock)
    }

    /// Returns the lock file.
    ///
    /// # Errors
    /// Fails for a lock that hosts would refuse.
    pub fn to_bytes(&self) -> Result<Vec<u8>, LockError> {
        self.check()?;
        let bytes = serde_json::to_vec_pretty(self)?;
        if bytes.len() as u64 > ENVIRONMENT_BYTES_MAX {
            return Err(LockError::TooLarge(bytes.len()));
        }
        Ok(bytes)
    }

    /// Returns the conda packages in conda's explicit format.
    pub(super) fn explicit_file(&self) -> String {
        let lines: Vec<_> = self
            .conda
            .iter()
            .map(|package| format!("{}#{}\n", package.url, package.sha256))
            .collect();
        format!("@EXPLICIT\n{}", lines.concat())
    }

    fn check(&self) -> Result<(), LockError> {
        if self.conda.is_empty() && self.pip.is_none() {
            return Err(LockError::Empty);
        }
        if let Some(package) = self.conda.iter().find(|package| !package.is_valid()) {
            return Err(LockError::Conda(package.url.clone()));
        }
        match self
            .pip
            .iter()
            .flat_map(|pip| &pip.wheels)
            .find(|wheel| !wheel.is_valid())
        {
            Some(wheel) => Err(LockError::Wheel(wheel.name.clone())),
            None => Ok(()),
        }
    }
}

impl CondaPackage {
    fn is_valid(&self) -> bool {
        let Some(("http" | "https", address)) = self.url.split_once("://") else {
            return false;
        };
        // Versions contain `+` and `!`. Any other escape could hide a separator.
        let address = address.replace("%2B", "+").replace("%21", "!");
        let is_plain = address
            .split('/')
            .all(|segment| is_word(segment, "._-+!:~="));
        let is_archive = address.ends_with(".conda") || address.ends_with(".tar.bz2");
        is_plain && is_archive && is_sha256(&self.sha256)
    }
}

impl PipLock {
    /// Parses the output of `uv pip compile --generate-hashes`.
    pub(super) fn of_compiled(python: PythonVersion, compiled: &str) -> Result<Self, LockError> {
        let joined = compiled.replace("\\\n", " ");
        // The owner's uv.toml may add comments and options to the output.
        let lines = joined
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with(['#', '-']));

        let wheels = lines.map(|line| {
            let mut words = line.split_whitespace();
            let pin = words.next().and_then(|pin| pin.split_once("=="));
            let (name, version) = pin.ok_or_else(|| LockError::Wheel(line.to_owned()))?;
            let sha256 = words
                .filter_map(|word| word.strip_prefix("--hash=sha256:"))
                .map(str::to_owned)
                .collect();
            Ok(Wheel {
                name: name.to_owned(),
                version: version.to_owned(),
                sha256,
                is_sent: false,
            })
        });

        Ok(Self {
            python,
            python_patch_min: 0,
            python_patch: None,
            has_system_packages: false,
            wheels: wheels.collect::<Result<_, LockError>>()?,
        })
    }

    pub(super) fn requirements_file(&self) -> String {
        self.wheels.iter().map(Wheel::requirement).collect()
    }
}

impl Wheel {
    /// Returns the name of a sent wheel on a host. The host has checked the platform by itself.
    pub(super) fn file_name(&self) -> String {
        let name = self.name.replace('-', "_");
        format!("{name}-{}-py3-none-any.whl", self.version)
    }

    fn requirement(&self) -> String {
        let source = if self.is_sent {
            format!("./{}", self.file_name())
        } else {
            format!("{}=={}", self.name, self.version)
        };
        let hashes = self.sha256.join(" --hash=sha256:");
        format!("{source} --hash=sha256:{hashes}\n")
    }

    fn is_valid(&self) -> bool {
        let has_hashes = !self.sha256.is_empty() && self.sha256.iter().all(|hash| is_sha256(hash));
        // A normalised name has no dot, so uv cannot take it for the name of a file.
        is_word(&self.name, "-") && is_word(&self.version, ".+!") && has_hashes
    }
}

/// Returns whether `text` has only letters, digits and `punctuation`, and is neither an option nor
/// a relative path.
fn is_word(text: &str, punctuation: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '_')
        && text
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || punctuation.contains(letter))
}

fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

impl FromStr for PythonVersion {
    type Err = LockError;

    /// Ignores a patch version.
    fn from_str(text: &str) -> Result<Self, LockError> {
        let minor = text
            .strip_prefix("3.")
            .and_then(|rest| rest.split('.').next()?.parse().ok());
        minor
            .map(|minor| Self { minor })
            .ok_or_else(|| LockError::Python(text.to_owned()))
    }
}

impl fmt::Display for PythonVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "3.{}", self.minor)
    }
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        Self::invalid(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PYTHON: PythonVersion = PythonVersion { minor: 11 };

    fn is_accepted(lock: &Lock) -> bool {
        Lock::parse(&serde_json::to_vec(lock).unwrap()).is_ok()
    }

    #[test]
    fn conda_package_needs_a_plain_address_and_a_hash() {
        let accepts = |url: &str, digits| {
            let package = CondaPackage {
                url: url.to_owned(),
                sha256: "a".repeat(digits),
            };
            is_accepted(&Lock {
                conda: vec![package],
                ..Lock::default()
            })
        };
        assert!(accepts(
            "https://a.org:8443/linux-64/_x264-1%21164-h1_2.tar.bz2",
            64
        ));
        assert!(!accepts("https://a.org/x.conda", 0));
        for url in [
            "file:///etc/x.conda",
            "/tmp/x.conda",
            "https://a.org/../x.conda",
            "https://a.org/a%2F..%2Fx.conda",
            "https://a.org/$TOKEN/x.conda",
            "https://user:secret@a.org/x.conda",
            "http://127.0.0.1:7400/v1/status?x.conda",
            "https://a.org/x.conda\n/x.conda",
        ] {
            assert!(!accepts(url, 64), "{url}");
        }
    }

    proptest! {
        #[test]
        fn accepted_wheel_is_one_pinned_requirement(name in "[a-f./ \n@$#-]{0,4}", version in "[0-9. ;\n*/]{0,4}") {
            let pip = PipLock { python: PYTHON, python_patch_min: 0, python_patch: None, has_system_packages: false, wheels: vec![Wheel { name, version, sha256: vec!["a".repeat(64)], is_sent: false }] };
            if is_accepted(&Lock { pip: Some(pip.clone()), ..Lock::default() }) {
                let file = pip.requirements_file();
                prop_assert!(!file.contains(['/', '@', '$', '*', ';', '#']));
                prop_assert_eq!(PipLock::of_compiled(PYTHON, &file).unwrap(), pip);
            }
        }
    }
}
