//! The voting rules of a proposal.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::parameters::{Parameter, Parameters};

/// The voting rules of one proposal. Later parameter changes do not affect them.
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
pub struct Rules {
    /// Share of all voting power that must vote, in ppm.
    pub quorum_ppm: u64,
    /// Voting period, without the extension.
    pub voting_ms: u64,
    /// Delay between passing and execution.
    pub timelock_ms: u64,
}

impl Rules {
    /// Returns the rules for a proposal that opens under these parameters.
    pub fn of(parameters: &Parameters) -> Self {
        Self {
            quorum_ppm: parameters.get(Parameter::QuorumPpm),
            voting_ms: parameters.get(Parameter::VotingMs),
            timelock_ms: parameters.get(Parameter::TimelockMs),
        }
    }

    /// Returns the time that a late swing adds to the vote: half the voting period.
    pub const fn extension_ms(&self) -> u64 {
        self.voting_ms.div_ceil(2)
    }

    /// Returns the time from opening to execution if the vote is extended.
    pub const fn longest_ms(&self) -> u64 {
        self.voting_ms
            .saturating_add(self.extension_ms())
            .saturating_add(self.timelock_ms)
    }

    /// Returns the time in which voters can replace operators or guardians under these rules. It is
    /// twice the voting period and the timelock, which leaves time to propose, and for an extension
    /// of the vote.
    pub const fn replacement_ms(&self) -> u64 {
        self.voting_ms
            .saturating_add(self.timelock_ms)
            .saturating_mul(2)
    }
}
