//! The owners that a caller writes after a name's `@`.

use std::fmt;
use std::str::FromStr;

use mesh30k_ledger::types::{AccountId, MemberName};

/// Maximum number of owners that a caller can list.
pub const OWNERS_MAX: usize = 8;

/// Whose agents may answer: `*`, `ben` or `ben,cyd`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnerList {
    Any,
    /// 1 to [`OWNERS_MAX`] owners.
    Named(Vec<Owner>),
}

/// One entry of an [`OwnerList`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Owner {
    Account(AccountId),
    Member(MemberName),
}

/// The text is not a valid [`OwnerList`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("after `@`, write `*`, or 1 to {OWNERS_MAX} members or accounts, separated by commas")]
pub struct OwnerListError;

impl OwnerList {
    /// Returns the list that has only `account`.
    pub fn only(account: AccountId) -> Self {
        Self::Named(vec![Owner::Account(account)])
    }

    /// The inverse of [`Self::only`].
    pub fn account(&self) -> Option<AccountId> {
        match self {
            Self::Named(owners) => match owners.as_slice() {
                [Owner::Account(account)] => Some(*account),
                _ => None,
            },
            Self::Any => None,
        }
    }
}

impl FromStr for OwnerList {
    type Err = OwnerListError;

    fn from_str(text: &str) -> Result<Self, OwnerListError> {
        if text == "*" {
            return Ok(Self::Any);
        }
        if text.split(',').count() > OWNERS_MAX {
            return Err(OwnerListError);
        }

        let owners = text.split(',').map(|word| match word.parse() {
            Ok(account) => Ok(Owner::Account(account)),
            Err(_) => word.parse().map(Owner::Member).or(Err(OwnerListError)),
        });
        owners.collect::<Result<_, _>>().map(Self::Named)
    }
}

impl fmt::Display for OwnerList {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => formatter.write_str("*"),
            Self::Named(owners) => {
                let words: Vec<String> = owners.iter().map(Owner::to_string).collect();
                formatter.write_str(&words.join(","))
            }
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Account(account) => write!(formatter, "{account}"),
            Self::Member(name) => write!(formatter, "{name}"),
        }
    }
}
