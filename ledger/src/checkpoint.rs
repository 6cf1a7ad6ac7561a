//! Trusted checkpoints: a recent block, obtained out of band.
//!
//! Checkpoints prevent long-range attacks. Former validators keep their keys and have no stake to
//! lose, so they could certify a different history to a new node that knows only the genesis.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;

use borsh::{BorshDeserialize, BorshSerialize};

use crate::finality::{Header, ValidatorSet};
use crate::types::{BlockId, Epoch, Hash, Height, serde_as_text};

/// A final block and the validator set that certified it. The text form is
/// `HEIGHT:BLOCK:EPOCH:VALIDATORS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Checkpoint {
    pub height: Height,
    pub block: BlockId,
    pub epoch: Epoch,
    /// Hash of that epoch's validator set.
    pub validators: Hash,
}

/// Error parsing a trusted checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid checkpoint: expected HEIGHT:BLOCK:EPOCH:VALIDATORS, as in a network file")]
pub struct CheckpointSyntaxError;

/// A block or validator set conflicts with the trusted checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(
    missing_docs,
    reason = "each variant's error message describes its fields"
)]
pub enum CheckpointError {
    #[error("block {height} of epoch {epoch} contradicts the checkpoint at block {checkpoint}")]
    Block {
        height: Height,
        epoch: Epoch,
        checkpoint: Height,
    },
    #[error("the validator set of epoch {0} does not match the checkpoint")]
    Validators(Epoch),
}

impl Checkpoint {
    /// Checks that a block is consistent with the checkpoint. An earlier block must not have a
    /// higher epoch, and a later block must not have a lower one.
    pub fn check_block(
        &self,
        height: Height,
        epoch: Epoch,
        block: BlockId,
    ) -> Result<(), CheckpointError> {
        let fits = match height.cmp(&self.height) {
            Ordering::Less => epoch <= self.epoch,
            Ordering::Equal => (epoch, block) == (self.epoch, self.block),
            Ordering::Greater => epoch >= self.epoch,
        };
        if fits {
            Ok(())
        } else {
            Err(CheckpointError::Block {
                height,
                epoch,
                checkpoint: self.height,
            })
        }
    }

    /// Applies [`Self::check_block`] to a header.
    pub fn check_header(&self, header: &Header) -> Result<(), CheckpointError> {
        self.check_block(header.height, header.epoch, header.id())
    }

    /// Checks an epoch's validator set against the checkpoint. Validator-set changes never skip an
    /// epoch, so a client that checks each one cannot bypass the checkpoint.
    ///
    /// # Errors
    /// Returns [`CheckpointError::Validators`] if the checkpoint has a different set for this
    /// epoch.
    pub fn check_validators(
        &self,
        epoch: Epoch,
        validators: &ValidatorSet,
    ) -> Result<(), CheckpointError> {
        let differs = epoch == self.epoch && validators.hash() != self.validators;
        if differs {
            Err(CheckpointError::Validators(epoch))
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}:{}:{}:{}",
            self.height, self.block, self.epoch, self.validators
        )
    }
}

impl FromStr for Checkpoint {
    type Err = CheckpointSyntaxError;
    fn from_str(text: &str) -> Result<Self, CheckpointSyntaxError> {
        fn part<T: FromStr>(text: Option<&str>) -> Result<T, CheckpointSyntaxError> {
            text.and_then(|text| text.parse().ok())
                .ok_or(CheckpointSyntaxError)
        }
        let mut parts = text.splitn(4, ':');
        let height = part(parts.next())?;
        let block = part(parts.next())?;
        Ok(Self {
            height,
            block,
            epoch: part(parts.next())?,
            validators: part(parts.next())?,
        })
    }
}

serde_as_text!(Checkpoint, "pattern": "^[0-9]+:[0-9a-f]{64}:[0-9]+:[0-9a-f]{64}$");

#[cfg(test)]
mod tests {
    use super::*;

    const AT: Checkpoint = Checkpoint {
        height: Height(10),
        block: Hash([1; 32]),
        epoch: Epoch(2),
        validators: Hash([2; 32]),
    };

    #[test]
    fn rejects_blocks_that_conflict_with_checkpoint() {
        let passes = |height, epoch, block| {
            AT.check_block(Height(height), Epoch(epoch), Hash([block; 32]))
                .is_ok()
        };
        assert!(
            passes(9, 1, 7)
                && passes(9, 2, 7)
                && passes(10, 2, 1)
                && passes(11, 2, 7)
                && passes(11, 3, 7)
        );
        assert!(
            !passes(10, 2, 7) && !passes(10, 1, 1),
            "another block in its place"
        );
        assert!(!passes(11, 1, 7), "former validators go on");
        assert!(!passes(9, 3, 7), "former validators hand over to their own");
    }

    #[test]
    fn text_form_round_trips() {
        assert_eq!(AT.to_string().parse(), Ok(AT));
        for text in [String::new(), "10".to_owned(), format!("{AT}:1")] {
            assert_eq!(text.parse::<Checkpoint>(), Err(CheckpointSyntaxError));
        }
    }
}
