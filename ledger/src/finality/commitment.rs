//! The commitment to a block's execution result. Validators sign it when they vote.

use borsh::{BorshDeserialize, BorshSerialize};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::types::Hash;

/// The roots of the state, the outcomes and the block history after a block.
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
pub struct Commitment {
    /// Root of the state after the block.
    pub state_root: Hash,
    /// Merkle root of the block's transaction outcomes and automatic events.
    pub outcomes_root: Hash,
    /// Root of the Merkle mountain range over all blocks, including this one.
    pub blocks_root: Hash,
}

impl Commitment {
    /// Returns the commitment hash, which is included in votes.
    pub fn hash(&self) -> Hash {
        Hash::derive(
            "mesh30k commitment v1",
            &[
                &self.state_root.0,
                &self.outcomes_root.0,
                &self.blocks_root.0,
            ],
        )
    }
}
