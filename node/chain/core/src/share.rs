//! The unit of fairness in a private mesh. Limits on transactions, state and history apply to each share.

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::AccountId;

/// The allowance that a transaction counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum Share {
    Member(AccountId),
    /// Temporary members have one together, because their token lets them join again with a new account.
    Temporary,
}

impl Share {
    /// Returns the share of `account`, or `None` unless it is a plain member.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn of_plain_member(state: &dyn StateRead, account: &AccountId) -> Result<Option<Self>, StateError> {
        let Some(node) = query::node_of_account(state, account)? else { return Ok(None) };
        let Some(member) = query::member(state, node)? else { return Ok(None) };
        if query::operators(state)?.keys.contains(&member.account_key) {
            return Ok(None);
        }
        Ok(Some(if member.is_temporary { Self::Temporary } else { Self::Member(*account) }))
    }
}

impl std::fmt::Display for Share {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Member(account) => write!(f, "the member with account {account}"),
            Self::Temporary => f.write_str("the temporary members"),
        }
    }
}

/// The share of every present and former member. An account never changes its share.
pub(crate) struct Shares {
    temporary: BTreeSet<AccountId>,
}

impl Shares {
    pub(crate) fn read(state: &dyn StateRead) -> Result<Self, StateError> {
        Ok(Self { temporary: query::temporary_accounts(state)? })
    }

    pub(crate) fn of(&self, account: AccountId) -> Share {
        if self.temporary.contains(&account) { Share::Temporary } else { Share::Member(account) }
    }
}
