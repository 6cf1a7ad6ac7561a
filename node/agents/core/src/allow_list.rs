//! The allowlist of an attached agent: who may give it work, through a task or an event.

use std::fmt;
use std::str::FromStr;

use mesh30k_ledger::types::{AccountId, AddressError, NetworkKind};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The callers that an agent accepts. The owner of the agent's node is always accepted, even by an
/// empty list. The default accepts anyone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AllowList(pub Vec<Allowed>);

/// One entry of an allowlist: `anyone`, `owner` or an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(extend("pattern" = "^(anyone|owner|ftns1[02-9ac-hj-np-z]{38})$"))]
pub enum Allowed {
    Anyone,
    /// The owner of the agent's node, but not the node's tokens, logins, agents and jobs.
    Owner,
    Account(AccountId),
    /// Stands for a list that a request has left out, until the node fills in the default. No text
    /// parses to it.
    #[schemars(skip)]
    Unspecified,
}

/// The text is not a valid [`Allowed`].
#[derive(Debug, thiserror::Error)]
#[error("expected `anyone`, `owner` or an account: {0}")]
pub struct AllowedError(AddressError);

impl AllowList {
    pub fn only_owner() -> Self {
        Self(vec![Allowed::Owner])
    }

    /// Returns the default for a program, which runs unsandboxed: all members of a private mesh, but
    /// no strangers.
    pub fn of_program(kind: NetworkKind) -> Self {
        if kind.is_membership_closed() {
            Self::default()
        } else {
            Self::only_owner()
        }
    }

    pub fn unspecified() -> Self {
        Self(vec![Allowed::Unspecified])
    }

    pub fn is_unspecified(&self) -> bool {
        self.0 == [Allowed::Unspecified]
    }

    /// Returns whether anyone other than the owner may call the agent. The owner's tokens and
    /// logins count as others.
    pub fn allows_others(&self) -> bool {
        self.0.iter().any(|caller| *caller != Allowed::Owner)
    }

    pub fn allows_anyone(&self) -> bool {
        self.0.contains(&Allowed::Anyone)
    }

    /// Returns whether `caller` may call an agent whose node has the account `owner`.
    pub fn allows(&self, owner: &AccountId, caller: &AccountId) -> bool {
        caller == owner || self.allows_delegates_of(caller)
    }

    /// Returns whether the tokens, logins, agents and jobs that use the account `caller` may call
    /// the agent. They are not the owner, so the list must name even the account of the agent's own
    /// node.
    pub fn allows_delegates_of(&self, caller: &AccountId) -> bool {
        self.allows_anyone() || self.0.contains(&Allowed::Account(*caller))
    }
}

impl Default for AllowList {
    fn default() -> Self {
        Self(vec![Allowed::Anyone])
    }
}

/// Formats who is accepted in effect: `anyone`, or `owner` followed by the listed accounts.
impl fmt::Display for AllowList {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.allows_anyone() {
            return write!(formatter, "{}", Allowed::Anyone);
        }
        write!(formatter, "{}", Allowed::Owner)?;
        self.0
            .iter()
            .filter(|caller| **caller != Allowed::Owner)
            .try_for_each(|caller| write!(formatter, ", {caller}"))
    }
}

impl FromStr for Allowed {
    type Err = AllowedError;

    fn from_str(text: &str) -> Result<Self, AllowedError> {
        match text {
            "anyone" => Ok(Self::Anyone),
            "owner" => Ok(Self::Owner),
            account => account.parse().map(Self::Account).map_err(AllowedError),
        }
    }
}

impl TryFrom<String> for Allowed {
    type Error = AllowedError;

    fn try_from(text: String) -> Result<Self, AllowedError> {
        text.parse()
    }
}

impl From<Allowed> for String {
    fn from(caller: Allowed) -> Self {
        caller.to_string()
    }
}

impl fmt::Display for Allowed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Anyone => formatter.write_str("anyone"),
            Self::Owner | Self::Unspecified => formatter.write_str("owner"),
            Self::Account(account) => write!(formatter, "{account}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_accepts_its_entries_and_the_owner() {
        let accounts @ [owner, friend, _] = [1, 2, 3].map(|byte| AccountId([byte; 20]));
        let accepted = |entries: &[&str]| {
            let list = AllowList(entries.iter().map(|entry| entry.parse().unwrap()).collect());
            accounts.map(|caller| list.allows(&owner, &caller))
        };
        assert_eq!(
            [accepted(&[]), accepted(&["owner"])],
            [[true, false, false]; 2]
        );
        assert_eq!(
            accepted(&[friend.to_string().as_str()]),
            [true, true, false]
        );
        assert_eq!(accepted(&["owner", "anyone"]), [true; 3]);
        assert!("everyone".parse::<Allowed>().is_err());
    }

    #[test]
    fn delegates_of_the_owner_need_an_entry() {
        let owner = AccountId([1; 20]);
        let entries = [
            Allowed::Owner,
            Allowed::Account(AccountId([2; 20])),
            Allowed::Account(owner),
            Allowed::Anyone,
        ];
        assert_eq!(
            entries.map(|entry| AllowList(vec![entry]).allows_delegates_of(&owner)),
            [false, false, true, true]
        );
    }
}
