//! The user for whom a task runs.

use std::fmt::Display;

use borsh::{BorshDeserialize, BorshSerialize};
use mesh30k_ledger::types::NodeId;
use mesh30k_types::agent_name::AgentName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A node's owner, or the holder of one of its named tokens. In a private mesh, each person gets
/// one fair share.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct Person {
    pub node: NodeId,
    /// The name of the token. The node's owner has none.
    pub token: Option<AgentName>,
}

impl Person {
    /// Returns the member that has submitted the work through [`Self::node`], if that is not the
    /// node's own work.
    pub fn submitter(&self) -> Option<NodeId> {
        self.token?.member()
    }

    /// Returns the person for whom the work counts. Only [`Self::node`] vouches for that, so the
    /// result must never grant access, for example to a cache.
    #[must_use]
    pub fn accountable(self) -> Self {
        self.submitter().map_or(self, Self::from)
    }

    /// Returns `member` for the owner of that member's node, and otherwise `token@member`.
    pub fn label(&self, member_name: impl Display) -> String {
        match self.token {
            Some(token) => format!("{token}@{member_name}"),
            None => member_name.to_string(),
        }
    }
}

impl From<NodeId> for Person {
    fn from(node: NodeId) -> Self {
        Self { node, token: None }
    }
}
