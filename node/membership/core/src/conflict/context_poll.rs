//! Majority vote on context hashes. If an agent's hash differs from its coordinator's, the vote
//! decides which one is out of date.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The result of a vote among a sector's live hosts on the expected context hash. Each host has one
/// vote, regardless of its number of agents.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    BorshSerialize,
    BorshDeserialize,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub struct ContextPoll {
    pub agreeing: u32,
    pub differing: u32,
}

impl ContextPoll {
    pub const fn is_won(self) -> bool {
        self.agreeing > self.differing
    }
}
