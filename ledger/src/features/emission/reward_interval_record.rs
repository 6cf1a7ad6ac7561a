//! The current validator reward interval.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::types::{AccountId, TimeMs};

/// An interval with a fixed set of validator accounts. It ends at the next period or epoch boundary.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct RewardIntervalRecord {
    /// Time of the interval's first block.
    pub since: TimeMs,
    /// The validators' accounts, ordered by node id.
    pub accounts: Vec<AccountId>,
}

impl RewardIntervalRecord {
    /// Key of this singleton record.
    pub(crate) const KEY: &'static [u8] = b"cB";
}
