//! The records of active freezes, and of the bars that voted thaws leave.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::codec::encode;
use crate::rejection::Rejection;
use crate::state::keyspace::key;
use crate::types::{ProposalId, Scope, TimeMs};

/// Maximum duration of an operators' freeze: 72 hours.
pub const MAX_FREEZE_MS: u64 = 72 * 3_600 * 1_000;

/// The authority that ordered a freeze.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Freezer {
    /// The operators, with a signed command.
    Operators,
    /// The guardians, who enacted this proposal. The freeze lapses unless the vote ratifies it.
    Guardians(ProposalId),
    /// The voters, who passed this proposal.
    Vote(ProposalId),
}

impl Freezer {
    /// Returns the proposal behind the freeze, or `None` for a command from the operators.
    pub const fn proposal(self) -> Option<ProposalId> {
        match self {
            Self::Operators => None,
            Self::Guardians(proposal) | Self::Vote(proposal) => Some(proposal),
        }
    }
}

impl std::fmt::Display for Freezer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Operators => f.write_str("operators"),
            Self::Guardians(proposal) => write!(f, "guardians (proposal {proposal})"),
            Self::Vote(proposal) => write!(f, "vote (proposal {proposal})"),
        }
    }
}

/// An active freeze. The state stores one list per scope, with at most one record per authority.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct FreezeRecord {
    /// The frozen part of the mesh.
    pub scope: Scope,
    pub by: Freezer,
    /// The operators' reason, or the title of the proposal.
    pub reason: String,
    /// Time at which the freeze expires.
    pub until: TimeMs,
}

impl FreezeRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gf";

    pub(crate) fn key(scope: &Scope) -> Vec<u8> {
        key(Self::PREFIX, &[&encode(scope)])
    }
}

/// A period after a voted thaw in which operators and guardians cannot freeze.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct FreezeBar {
    /// The thawed scope.
    pub scope: Scope,
    /// The proposal that thawed it.
    pub proposal: ProposalId,
    /// Time at which the bar ends.
    pub until: TimeMs,
}

impl FreezeBar {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"gb";

    pub(crate) fn key(scope: &Scope) -> Vec<u8> {
        key(Self::PREFIX, &[&encode(scope)])
    }

    /// Checks a freeze of `scope` that is ordered at time `at`. A global bar applies to every
    /// scope.
    pub fn check(&self, scope: Scope, at: TimeMs) -> Result<(), Rejection> {
        if at < self.until && (self.scope == scope || self.scope == Scope::Global) {
            return Err(Rejection::FreezeBarred {
                scope,
                proposal: self.proposal,
                until: self.until,
            });
        }
        Ok(())
    }
}
