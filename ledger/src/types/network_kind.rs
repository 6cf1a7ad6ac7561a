//! The two kinds of network.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

use super::Uftns;

/// Whether anyone may join a network. The genesis fixes the kind.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum NetworkKind {
    /// Anyone may register a node, and votes are weighted by funds. Local testnets are public.
    #[default]
    Public,
    /// A private mesh: a machine needs an invitation, and each member has one vote.
    Private,
}

impl NetworkKind {
    /// Returns whether this is a private mesh.
    #[must_use]
    pub const fn is_private(self) -> bool {
        matches!(self, Self::Private)
    }

    /// Formats a voting weight, which counts uFTNS on a public network and votes in a private mesh.
    #[must_use]
    pub fn format_weight(self, weight: u64) -> String {
        match (self, weight) {
            (Self::Public, _) => Uftns(weight).to_string(),
            (Self::Private, 1) => "1 vote".into(),
            (Self::Private, _) => format!("{weight} votes"),
        }
    }
}

impl fmt::Display for NetworkKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(if self.is_private() { "private" } else { "public" })
    }
}
