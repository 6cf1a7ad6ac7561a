//! Checkpoints: a recent block, known by other means than the chain itself.
//!
//! Validators who have left keep their keys, and have nothing to lose by certifying another past to a newcomer who knows only the genesis.

use std::fmt;
use std::str::FromStr;

use crate::types::{BlockId, Epoch, Hash, Height, serde_as_text};

/// A final block and who certified it; as text `HEIGHT:BLOCK:EPOCH:VALIDATORS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Checkpoint {
    pub height: Height,
    pub block: BlockId,
    pub epoch: Epoch,
    /// Hash of that epoch's validator set.
    pub validators: Hash,
}

/// Text that is no checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a checkpoint is HEIGHT:BLOCK:EPOCH:VALIDATORS, as a network file has it")]
pub struct CheckpointSyntaxError;

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.height, self.block, self.epoch, self.validators)
    }
}

impl FromStr for Checkpoint {
    type Err = CheckpointSyntaxError;
    fn from_str(text: &str) -> Result<Self, CheckpointSyntaxError> {
        fn part<T: FromStr>(text: Option<&str>) -> Result<T, CheckpointSyntaxError> {
            text.and_then(|text| text.parse().ok()).ok_or(CheckpointSyntaxError)
        }
        let mut parts = text.splitn(4, ':');
        let (height, block) = (part(parts.next())?, part(parts.next())?);
        Ok(Self { height, block, epoch: part(parts.next())?, validators: part(parts.next())? })
    }
}

serde_as_text!(Checkpoint);
