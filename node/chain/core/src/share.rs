//! Fair-share accounting: maps accounts to the quotas that they count against.
//!
//! In a private mesh, the limits on transactions, state and history apply per [`Share`]. A public
//! network uses shares only for the history that a node keeps.

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::AccountId;

/// The allowance that a transaction counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum Share {
    /// A member of a private mesh, or an account whose history a node of a public network keeps.
    Member(AccountId),
    /// The common share of all temporary members. They cannot have one each, because their token
    /// lets them join again with a new account.
    Temporary,
    /// The common share of all other accounts of a public network, where anyone can create
    /// accounts. In any network, history that no transaction caused also counts against it.
    Strangers,
}

impl Share {
    /// Returns the share of `account`, or `None` unless it is a plain member.
    pub fn of_plain_member(
        state: &dyn StateRead,
        account: &AccountId,
    ) -> Result<Option<Self>, StateError> {
        let Some(node) = query::node_of_account(state, account)? else {
            return Ok(None);
        };
        let Some(member) = query::member(state, node)? else {
            return Ok(None);
        };
        if query::operators(state)?.keys.contains(&member.account_key) {
            return Ok(None);
        }
        Ok(Some(if member.is_temporary {
            Self::Temporary
        } else {
            Self::Member(*account)
        }))
    }
}

impl std::fmt::Display for Share {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Member(account) => write!(f, "the member with account {account}"),
            Self::Temporary => f.write_str("the temporary members"),
            Self::Strangers => f.write_str("all other accounts"),
        }
    }
}

/// Maps any account to its [`Share`].
pub(crate) enum Shares {
    /// A present or former member never changes its share.
    Members {
        temporary: BTreeSet<AccountId>,
    },
    Public {
        clients: BTreeSet<AccountId>,
    },
}

impl Shares {
    /// Reads the shares of a private mesh.
    pub(crate) fn read(state: &dyn StateRead) -> Result<Self, StateError> {
        Ok(Self::Members {
            temporary: query::temporary_accounts(state)?,
        })
    }

    pub(crate) fn of(&self, account: AccountId) -> Share {
        match self {
            Self::Members { temporary } if temporary.contains(&account) => Share::Temporary,
            Self::Public { clients } if !clients.contains(&account) => Share::Strangers,
            Self::Members { .. } | Self::Public { .. } => Share::Member(account),
        }
    }
}
