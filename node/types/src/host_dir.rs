//! Named directories that stay on a host: its owner's read-only data sets, and each person's
//! writable caches.

use std::path::Path;
use std::str::FromStr;
use std::{fmt, io};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::Hash;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::blob::check_path;

/// Maximum number of data sets and caches of one job.
const DIRS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;
const DESTINATION_BYTES_MAX: usize = 255;
/// The default destination of a cache.
pub const CACHE_HOME: &str = "~/.cache";

/// The name of a data set or a cache. It is safe in a path, in a URL and on a terminal.
#[derive(
    Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, Serialize, Deserialize, JsonSchema,
)]
#[serde(try_from = "String")]
pub struct DirName(String);

/// A data set or a cache that a job asks for.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(deny_unknown_fields)]
pub struct HostDir {
    pub name: DirName,
    /// Where the job finds a link to it: below its working directory, or below its home if this
    /// starts with `~/`.
    pub destination: String,
}

/// The reason why a job's data sets or caches are invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HostDirError {
    #[error(
        "the name of a data set or a cache is not a path: use 1 to {NAME_BYTES_MAX} letters, \
         digits or characters from `._-`, starting with a letter or digit"
    )]
    Name,
    #[error(
        "cannot put a data set or a cache at {0:?}: use a path such as data/images or ~/.keras, of \
         at most {DESTINATION_BYTES_MAX} bytes, without `..` and outside out/"
    )]
    Destination(String),
    #[error(
        "two data sets or caches overlap at {0:?}; remove one, or give it another place with \
         NAME:DEST"
    )]
    Overlap(String),
    #[error("the job has {0} data sets and caches, but the limit is {DIRS_MAX}; use fewer")]
    TooMany(usize),
}

impl HostDir {
    /// Parses `NAME[:DEST]`. Without `DEST` and `default`, the destination is the name.
    pub fn parse(text: &str, default: Option<&str>) -> Result<Self, HostDirError> {
        let (name, destination) = text
            .split_once(':')
            .unwrap_or_else(|| (text, default.unwrap_or(text)));
        let destination = destination
            .trim_start_matches("./")
            .trim_end_matches('/')
            .to_owned();
        let dir = Self {
            name: name.parse()?,
            destination,
        };
        Self::check_all(&[&dir])?;
        Ok(dir)
    }

    /// Checks that each of a job's directories has a valid place of its own.
    pub fn check_all(dirs: &[&Self]) -> Result<(), HostDirError> {
        if dirs.len() > DIRS_MAX {
            return Err(HostDirError::TooMany(dirs.len()));
        }

        for Self { destination, .. } in dirs.iter().copied() {
            let is_reserved = destination == "~" || Path::new(destination).starts_with("out");
            if is_reserved
                || destination.len() > DESTINATION_BYTES_MAX
                || check_path(destination).is_err()
            {
                return Err(HostDirError::Destination(
                    destination.chars().take(100).collect(),
                ));
            }

            // The count includes this directory itself.
            if dirs
                .iter()
                .filter(|other| Path::new(&other.destination).starts_with(destination))
                .count()
                > 1
            {
                return Err(HostDirError::Overlap(destination.clone()));
            }
        }
        Ok(())
    }
}

impl DirName {
    /// Returns a name that starts like this one, and that differs for each `holder`.
    #[must_use]
    pub fn of_holder(&self, holder: Hash) -> Self {
        let parts = [holder.as_bytes().as_slice(), self.0.as_bytes()];
        let digits = Hash::derive("mesh30k cache name v1", &parts).to_string();
        Self(format!("{:.47}.{digits:.16}", self.0))
    }
}

impl TryFrom<String> for DirName {
    type Error = HostDirError;

    fn try_from(text: String) -> Result<Self, HostDirError> {
        let is_valid = text.len() <= NAME_BYTES_MAX
            && text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text
                .chars()
                .all(|letter| letter.is_ascii_alphanumeric() || "._-".contains(letter));
        if is_valid {
            Ok(Self(text))
        } else {
            Err(HostDirError::Name)
        }
    }
}

impl FromStr for DirName {
    type Err = HostDirError;

    fn from_str(text: &str) -> Result<Self, HostDirError> {
        text.to_owned().try_into()
    }
}

impl BorshDeserialize for DirName {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        Self::try_from(String::deserialize_reader(reader)?)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

impl fmt::Display for DirName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_stay_in_the_job_and_apart() {
        let parse = |text: &str| HostDir::parse(text, None);
        for invalid in [
            "", "../a", "/data", "a:", "a:.", "a:/etc", "a:../b", "a:~/", "a:~/../b", "a:~//b",
            "out",
        ] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
        let [parent, child, other] = ["a", "b:./a/b/", "c:ab"].map(|text| parse(text).unwrap());
        assert_eq!(
            HostDir::check_all(&[&child, &parent]),
            Err(HostDirError::Overlap("a".to_owned()))
        );
        assert_eq!(HostDir::check_all(&[&parent, &other]), Ok(()));
    }
}
