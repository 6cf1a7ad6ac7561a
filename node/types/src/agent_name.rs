//! Validated agent names, chosen by the agent's owner.

use std::str::FromStr;
use std::{fmt, io};

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum length of an agent name, in bytes.
pub const NAME_BYTES_MAX: usize = 32;
/// The name of a member's token is this prefix followed by the member's node id, as in `node:7`.
/// The id is used because a member's name may be reused.
const MEMBER_PREFIX: &str = "node:";

/// An agent name that is safe to use in a URL and to print on a terminal. It is unique on its node.
/// The full name `name@account` adds the account of that node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(extend("pattern" = "^[A-Za-z0-9][A-Za-z0-9._:-]{0,31}$"))]
pub struct AgentName([u8; NAME_BYTES_MAX]);

/// The string is not a valid agent name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid agent name: use 1 to {NAME_BYTES_MAX} letters, digits or characters from `._:-`, \
     starting with a letter or digit"
)]
pub struct NameError;

impl AgentName {
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0)
            .unwrap_or_default()
            .trim_end_matches('\0')
    }

    /// Returns the name of the token with which `member` submits tasks through another member's
    /// node.
    pub fn of_member(member: NodeId) -> Self {
        let mut bytes = format!("{MEMBER_PREFIX}{}", member.0)
            .into_bytes()
            .into_iter();
        Self(std::array::from_fn(|_| bytes.next().unwrap_or(0)))
    }

    /// The inverse of [`Self::of_member`].
    pub fn member(self) -> Option<NodeId> {
        let member = NodeId(self.as_str().strip_prefix(MEMBER_PREFIX)?.parse().ok()?);
        (Self::of_member(member) == self).then_some(member)
    }

    /// Returns `true` if a name may contain this character.
    pub const fn allows(letter: char) -> bool {
        letter.is_ascii_alphanumeric() || matches!(letter, '.' | '_' | ':' | '-')
    }
}

impl FromStr for AgentName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        if !text.starts_with(|first: char| first.is_ascii_alphanumeric())
            || !text.chars().all(Self::allows)
        {
            return Err(NameError);
        }
        let mut bytes = [0; NAME_BYTES_MAX];
        bytes
            .get_mut(..text.len())
            .ok_or(NameError)?
            .copy_from_slice(text.as_bytes());
        Ok(Self(bytes))
    }
}

impl TryFrom<String> for AgentName {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        text.parse()
    }
}

impl From<AgentName> for String {
    fn from(name: AgentName) -> Self {
        name.as_str().to_owned()
    }
}

impl fmt::Display for AgentName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.as_str())
    }
}

impl fmt::Debug for AgentName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.as_str())
    }
}

impl BorshSerialize for AgentName {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        writer.write_all(&self.0)
    }
}

impl BorshDeserialize for AgentName {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let unchecked = Self(BorshDeserialize::deserialize_reader(reader)?);
        unchecked
            .as_str()
            .parse()
            .map_err(|error: NameError| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}
