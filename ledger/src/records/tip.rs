//! The tip of the chain.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::types::{BlockId, Hash, Height, Round, TimeMs};

/// The last block, which the next block must extend.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize,
)]
pub struct Tip {
    /// The block's height. 0 is the genesis.
    pub height: Height,
    /// The block id, or the genesis hash at height 0.
    pub block: BlockId,
    pub time: TimeMs,
    /// State root after the block.
    pub state_root: Hash,
    /// The round, which increases with each chain restart.
    pub round: Round,
}
