//! Reads a capability's price and usage during block execution.

use super::CapabilityRecord;
use crate::types::Capabilities;
use crate::working::{ExecError, WorkingState};

/// Returns a capability's price and usage at the block's time.
pub(crate) fn capability_now(
    working: &WorkingState<'_>,
    capability: Capabilities,
) -> Result<CapabilityRecord, ExecError> {
    let parameters = &working.chain.parameters;
    let record: Option<CapabilityRecord> = working.read(&CapabilityRecord::key(capability))?;
    Ok(record.unwrap_or_else(|| CapabilityRecord::new(working.now, parameters)).at(working.now, parameters))
}
