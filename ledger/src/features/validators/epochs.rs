//! Epoch history. Records each epoch's validators, because evidence of an offence may arrive after
//! the epoch has ended.

use super::EpochRecord;
use crate::finality::Validator;
use crate::parameters::Parameter;
use crate::rejection::{EvidenceFlaw, Rejection};
use crate::state::{StateError, decode_record};
use crate::types::{Epoch, NodeId};
use crate::working::{ExecError, WorkingState};

/// Maximum number of epochs kept. The oldest is dropped first.
pub const MAX_EPOCHS: usize = 64;

/// Updates the epoch history in the first block of an epoch: records the new validators, closes the
/// previous epoch and prunes expired ones. Returns whether this block is the first of its epoch.
pub(crate) fn note(working: &mut WorkingState<'_>) -> Result<bool, StateError> {
    let key = EpochRecord::key(working.chain.epoch);
    if working.get(&key)?.is_some() {
        return Ok(false);
    }

    let now = working.now;
    let last_block_time = working.tip.time;
    let window_ms = working.parameter(Parameter::UnbondingMs);
    let mut stored = working.scan(EpochRecord::PREFIX, MAX_EPOCHS)?.into_iter();

    // Records are ordered by epoch. Drop the oldest to make room for the new one.
    let surplus = stored.len().saturating_add(1).saturating_sub(MAX_EPOCHS);
    for (old, _) in stored.by_ref().take(surplus) {
        working.remove(old);
    }

    for (old, value) in stored {
        let mut record: EpochRecord = decode_record(&old, &value)?;
        let ended = *record.ended.get_or_insert(last_block_time);
        if record.accepts_evidence(now, window_ms) {
            if ended == last_block_time {
                working.write(old, &record);
            }
        } else {
            working.remove(old);
        }
    }

    let validators = working.chain.validators.clone();
    working.write(
        key,
        &EpochRecord {
            validators,
            ended: None,
        },
    );
    Ok(true)
}

impl WorkingState<'_> {
    /// Looks up a node in an epoch's validator set. Fails if the deadline for evidence from that
    /// epoch has passed.
    pub(crate) fn slashable_validator(
        &self,
        epoch: Epoch,
        node: NodeId,
    ) -> Result<Validator, ExecError> {
        let record: Option<EpochRecord> = self.read(&EpochRecord::key(epoch))?;
        let window_ms = self.parameter(Parameter::UnbondingMs);
        let record = record.ok_or(Rejection::BadEvidence(EvidenceFlaw::UnknownEpoch(epoch)))?;
        if !record.accepts_evidence(self.now, window_ms) {
            return Err(Rejection::BadEvidence(EvidenceFlaw::TooOld { epoch, window_ms }).into());
        }
        Ok(*record
            .validators
            .get(node)
            .ok_or(Rejection::UnknownNode(node))?)
    }
}
