//! The accounts whose votes `status`, `gov list` and `gov show` report.

use anyhow::Result;
use mesh30k_ledger::types::AccountId;

use crate::session::{NODE_KEY, OPERATOR_KEY, Session};

/// Accounts, each with the name by which the user knows it.
pub(crate) struct Voters(pub(crate) Vec<(String, AccountId)>);

impl Voters {
    /// Returns the accounts of the node's key and of the operator key, as far as this machine has
    /// them.
    pub(crate) fn own(session: &Session) -> Self {
        let found = |name: &str| {
            let name = session.key_name(name).ok()?;
            Some((name.to_owned(), session.account(name).ok()?))
        };
        let mut voters: Vec<_> = [NODE_KEY, OPERATOR_KEY]
            .into_iter()
            .filter_map(found)
            .collect();
        voters.dedup_by_key(|(_, account)| *account);
        Self(voters)
    }

    /// Resolves account arguments. Returns [`Self::own`] if there are none.
    pub(crate) fn named_or_own(session: &Session, names: &[String]) -> Result<Self> {
        if names.is_empty() {
            return Ok(Self::own(session));
        }
        names
            .iter()
            .map(|name| Ok((name.clone(), session.account(name)?)))
            .collect::<Result<_>>()
            .map(Self)
    }

    pub(crate) fn accounts(&self) -> Vec<AccountId> {
        self.0.iter().map(|(_, account)| *account).collect()
    }

    /// Returns what a sentence calls an account, if it is one of the voters.
    pub(crate) fn display_name(&self, account: &AccountId) -> Option<&str> {
        self.name(account)
            .map(|name| if name == NODE_KEY { "your node" } else { name })
    }

    /// Returns the name that `--key` takes for an account, if it is one of the voters.
    pub(crate) fn name(&self, account: &AccountId) -> Option<&str> {
        self.0
            .iter()
            .find(|(_, voter)| voter == account)
            .map(|(name, _)| name.as_str())
    }
}
