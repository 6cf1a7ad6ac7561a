//! `/v1/stakes`: the stake that accounts have bonded.

use mesh30k_ledger::features::staking::BondRecord;
use mesh30k_ledger::types::{AccountId, NodeId, TimeMs, Uftns};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// Response of `GET /v1/stakes/{account or node:N}`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StakeAnswer {
    /// The account's stake. Empty if the account never bonded.
    #[serde(flatten)]
    pub stake: StakeRow,
    /// Balance that is still available for bonding.
    pub free_uftns: Uftns,
    /// Unbonding period, in milliseconds of block time. Withdrawn stake can still be slashed during
    /// this period.
    pub unbonding_ms: u64,
    /// Block time at which this data was read.
    pub time: TimeMs,
}

/// One row of `GET /v1/stakes?from=`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StakeRow {
    pub account: AccountId,
    /// The account's node, if it has one.
    pub node: Option<NodeId>,
    /// The account's stake.
    pub record: BondRecord,
}

/// Query parameters of `GET /v1/stakes`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AccountPage {
    /// First account id of the page.
    pub from: Option<AccountId>,
}

/// An account id, or a node's account given as `node:2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, JsonSchema)]
#[schemars(with = "String", extend("pattern" = "^(ftns1[a-z0-9]+|node:[0-9]+)$"))]
pub enum Owner {
    Account(AccountId),
    Node(NodeId),
}

impl FromStr for Owner {
    type Err = InvalidOwner;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_prefix("node:") {
            Some(number) => number.parse().map(Self::Node).map_err(InvalidOwner::Node),
            None => text
                .parse()
                .map(Self::Account)
                .map_err(InvalidOwner::Account),
        }
    }
}

/// Error returned when a text is not an [`Owner`].
#[derive(Debug, thiserror::Error)]
#[error("expected an account (ftns1...) or node:N: {0}")]
pub enum InvalidOwner {
    Account(<AccountId as FromStr>::Err),
    Node(<NodeId as FromStr>::Err),
}

impl fmt::Display for Owner {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Account(account) => write!(formatter, "{account}"),
            Self::Node(node) => write!(formatter, "node:{node}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_parses_as_account_or_node() {
        let account = AccountId([7; 20]);
        assert_eq!(
            account.to_string().parse().ok(),
            Some(Owner::Account(account))
        );
        assert_eq!("node:2".parse().ok(), Some(Owner::Node(NodeId(2))));
        for bad in ["", "2", "node:", "node:x", "alice"] {
            assert!(
                bad.parse::<Owner>()
                    .unwrap_err()
                    .to_string()
                    .contains("node:N"),
                "{bad}"
            );
        }
    }
}
