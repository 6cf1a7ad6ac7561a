//! The set of running canaries.

use super::{CanaryRecord, MAX_RUNNING_CANARIES};
use crate::features::governance::ParameterChange;
use crate::records::Due;
use crate::state::{StateError, decode_record};
use crate::working::WorkingState;

/// Ends every running canary that tries one of the parameters in `changes`, which now apply to the
/// whole mesh. Otherwise the canary could later overwrite the newer decision.
pub(crate) fn supersede(
    working: &mut WorkingState<'_>,
    changes: &[ParameterChange],
) -> Result<(), StateError> {
    let is_changed = |tried: &ParameterChange| {
        changes
            .iter()
            .any(|change| change.parameter == tried.parameter)
    };

    for mut record in all(working)?
        .into_iter()
        .filter(|record| record.canary.changes.iter().any(is_changed))
    {
        record.is_superseded = true;
        working.schedule(working.now, &Due::DecideCanary(record.proposal));
        working.write(CanaryRecord::running_key(record.proposal), &record);
    }
    Ok(())
}

pub(super) fn all(working: &WorkingState<'_>) -> Result<Vec<CanaryRecord>, StateError> {
    let entries = working.scan(CanaryRecord::RUNNING, MAX_RUNNING_CANARIES)?;
    entries
        .iter()
        .map(|(key, value)| decode_record(key, value))
        .collect()
}
