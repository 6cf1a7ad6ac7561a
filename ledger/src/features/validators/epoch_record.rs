//! Validator sets of recent epochs. Each is kept until the deadline for evidence from its epoch.

use borsh::{BorshDeserialize, BorshSerialize};
use serde::{Deserialize, Serialize};

use crate::finality::ValidatorSet;
use crate::state::keyspace::key;
use crate::types::{Epoch, TimeMs};

/// The validator set and end time of the current or a recent epoch.
#[derive(Debug, Clone, PartialEq, Eq, BorshSerialize, BorshDeserialize, Serialize, Deserialize)]
pub struct EpochRecord {
    /// The epoch's validators and their keys.
    pub validators: ValidatorSet,
    /// Time of the epoch's last block, or `None` for the current epoch.
    pub ended: Option<TimeMs>,
}

impl EpochRecord {
    /// Key prefix of these records.
    pub(crate) const PREFIX: &'static [u8] = b"cN";

    pub(crate) fn key(epoch: Epoch) -> Vec<u8> {
        key(Self::PREFIX, &[&epoch.0.to_be_bytes()])
    }
}

impl EpochRecord {
    /// Returns whether evidence from this epoch is still accepted: during the epoch and for
    /// `window_ms` (the unbonding period) after it.
    pub fn accepts_evidence(&self, now: TimeMs, window_ms: u64) -> bool {
        self.ended
            .is_none_or(|ended| now <= ended.plus_ms(window_ms))
    }
}
