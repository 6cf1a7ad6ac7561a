//! The two kinds of network, and the properties that each stands for.
//!
//! "Private" and "public" are presets of several properties. Code should test the property that it
//! depends on, not the kind, so that a reader sees why the networks differ. One further property
//! can change during a network's life, so it is read from the state:
//! [`one_party_runs_validators`](crate::query::one_party_runs_validators).

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

use super::Uftns;

/// A preset of network properties. The genesis fixes the kind.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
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
    /// Returns whether a machine needs an invitation to join. Each member then has a name and one
    /// vote, all members connect to each other, and nobody can add identities at will.
    pub const fn is_membership_closed(self) -> bool {
        matches!(self, Self::Private)
    }

    /// Returns whether work for another node, and space on the ledger, cost FTNS by default.
    pub const fn is_work_paid(self) -> bool {
        matches!(self, Self::Public)
    }

    /// Returns whether a node's own reports, such as results, addresses and regions, count without
    /// verification.
    pub const fn trusts_reports(self) -> bool {
        matches!(self, Self::Private)
    }

    /// Formats a voting weight, which counts uFTNS on a public network and votes in a private mesh.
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
        f.pad(match self {
            Self::Public => "public",
            Self::Private => "private",
        })
    }
}
