//! The value of `--to`.

use std::fmt;
use std::str::FromStr;

use mesh30k_ledger::types::AgentId;
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Longer than any member name or account address.
const MEMBER_BYTES_MAX: usize = 90;

/// Selects agents. In JSON it is a string: `"camera"`, `"camera@desk"` or `"17"`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(with = "String")]
pub enum Recipient {
    Id(AgentId),
    /// All agents with this name, or only the one on `member`, which is a member's name or an
    /// account address.
    Name {
        name: AgentName,
        member: Option<String>,
    },
}

/// A text that is not a [`Recipient`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a recipient; use an agent's name, NAME@MEMBER or an agent ID")]
pub struct InvalidRecipient(String);

impl FromStr for Recipient {
    type Err = InvalidRecipient;

    fn from_str(text: &str) -> Result<Self, InvalidRecipient> {
        if let Ok(id) = text.parse() {
            return Ok(Self::Id(AgentId(id)));
        }

        let invalid = || InvalidRecipient(text.chars().take(MEMBER_BYTES_MAX).collect());
        let (name, member) = match text.split_once('@') {
            Some((name, member)) if is_member_name(member) => (name, Some(member.to_owned())),
            Some(_) => return Err(invalid()),
            None => (text, None),
        };

        Ok(Self::Name {
            name: name.parse().map_err(|_| invalid())?,
            member,
        })
    }
}

fn is_member_name(text: &str) -> bool {
    (1..=MEMBER_BYTES_MAX).contains(&text.len()) && text.chars().all(AgentName::allows)
}

impl fmt::Display for Recipient {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => write!(formatter, "{}", id.0),
            Self::Name { name, member: None } => write!(formatter, "{name}"),
            Self::Name {
                name,
                member: Some(member),
            } => write!(formatter, "{name}@{member}"),
        }
    }
}

impl TryFrom<String> for Recipient {
    type Error = InvalidRecipient;

    fn try_from(text: String) -> Result<Self, InvalidRecipient> {
        text.parse()
    }
}

impl From<Recipient> for String {
    fn from(recipient: Recipient) -> Self {
        recipient.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_forms_round_trip() {
        for text in ["17", "camera", "camera@desk", "17@desk"] {
            assert_eq!(
                text.parse::<Recipient>().map(String::from),
                Ok(text.to_owned())
            );
        }
        for text in ["", "@desk", "camera@", "a@b@c", "a b"] {
            assert!(text.parse::<Recipient>().is_err(), "{text}");
        }
    }
}
