//! The status of a proposal.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The status of a proposal.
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
pub enum ProposalStatus {
    /// Voting is open, or the votes are being counted.
    Active,
    /// The vote passed, and the proposal waits for its time of execution.
    Queued,
    /// The change is being tried in some sectors.
    Canary,
    /// The change was applied.
    Executed,
    /// The quorum or the majority was not reached.
    Defeated,
    /// The proposer withdrew it.
    Withdrawn,
    /// The guardians cancelled it.
    Canceled,
    /// Execution failed and changed nothing.
    Failed,
    /// The canary did not meet its bound, and the previous values are back.
    RolledBack,
}

impl ProposalStatus {
    /// Returns whether the status is final.
    pub const fn is_settled(self) -> bool {
        !matches!(self, Self::Active | Self::Queued | Self::Canary)
    }
}

impl std::fmt::Display for ProposalStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(&format!("{self:?}"))
    }
}
