//! Names of the members of a private mesh.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::fmt;
use std::str::FromStr;

use super::serde_as_text;

const MAX_CHARS: usize = 32;

/// A member's name: 1 to 32 characters from `a-z`, `0-9` and `-`. It starts with a letter, so it is
/// never mistaken for a node id. Stored inline and padded with zeros, because an outcome cannot
/// hold a `String`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, std::hash::Hash)]
pub struct MemberName([u8; MAX_CHARS]);

/// Error parsing a member name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "member name `{0}` must be 1 to 32 characters from a-z, 0-9 and -, and must start with a letter"
)]
pub struct MemberNameError(pub String);

impl MemberName {
    /// Returns the name.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0)
            .unwrap_or_default()
            .trim_end_matches('\0')
    }

    /// Stores the first 32 characters of a name that is otherwise valid.
    fn truncated(name: &str) -> Self {
        let mut bytes = name.bytes();
        Self(std::array::from_fn(|_| bytes.next().unwrap_or(0)))
    }

    /// Derives a name from the first label of a host name. For example, `Ana's MacBook.local` gives
    /// `ana-s-macbook`.
    pub fn from_hostname(hostname: &str) -> Self {
        let label = hostname
            .split('.')
            .next()
            .unwrap_or_default()
            .to_ascii_lowercase();
        let mut words: Vec<&str> = label
            .split(|letter: char| !letter.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty())
            .collect();
        if !words
            .first()
            .is_some_and(|word| word.starts_with(|letter: char| letter.is_ascii_lowercase()))
        {
            words.insert(0, "node");
        }
        Self::truncated(&words.join("-"))
    }

    /// Appends `-number`, and shortens the name if the result would be too long.
    pub(crate) fn numbered(&self, number: usize) -> Self {
        let suffix = format!("-{number}");
        let stem: String = self
            .as_str()
            .chars()
            .take(MAX_CHARS.saturating_sub(suffix.len()))
            .collect();
        Self::truncated(&format!("{stem}{suffix}"))
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for MemberName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for MemberName {
    type Err = MemberNameError;
    fn from_str(text: &str) -> Result<Self, MemberNameError> {
        let is_valid = text.len() <= MAX_CHARS
            && text.starts_with(|letter: char| letter.is_ascii_lowercase())
            && text
                .bytes()
                .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
        if is_valid {
            Ok(Self::truncated(text))
        } else {
            Err(MemberNameError(text.chars().take(64).collect()))
        }
    }
}

impl BorshSerialize for MemberName {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        self.as_str().serialize(writer)
    }
}

impl BorshDeserialize for MemberName {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let parsed = String::deserialize_reader(reader)?.parse();
        parsed.map_err(|error: MemberNameError| {
            io::Error::new(io::ErrorKind::InvalidData, error.to_string())
        })
    }
}

serde_as_text!(MemberName, "pattern": "^[a-z][a-z0-9-]{0,31}$");

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn host_names_become_readable_names() {
        for (host, name) in [
            ("Ana's MacBook.local", "ana-s-macbook"),
            ("4090", "node-4090"),
            ("", "node"),
        ] {
            assert_eq!(MemberName::from_hostname(host).as_str(), name);
        }
        for bad in ["", "7", "-a", "Ana", "a b", &"a".repeat(33)] {
            assert!(bad.parse::<MemberName>().is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn derived_names_are_valid(host in "\\PC{0,80}|[a-z0-9 -]{0,80}", number: usize) {
            let name = MemberName::from_hostname(&host);
            for name in [name.numbered(number), name] {
                let parsed = name.as_str().parse();
                prop_assert_eq!(parsed, Ok(name));
            }
        }
    }
}
