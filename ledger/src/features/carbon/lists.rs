//! Queries that list carbon records.

use super::CreditRecord;
use crate::features::carbon::IntensityRecord;
use crate::features::emergency::EmergencyRecord;
use crate::state::{StateError, StateRead, decode_record};
use crate::types::{AccountId, Region};

/// Number of possible two-letter region codes.
const REGIONS_MAX: usize = 26 * 26;

/// Returns all regions with at least one past oracle report.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn reported_regions(state: &dyn StateRead) -> Result<Vec<Region>, StateError> {
    let entries = state.scan(IntensityRecord::PREFIX, &[], REGIONS_MAX)?;
    entries.iter().map(|(key, _)| region(key)).collect()
}

/// Returns each region's emergency record, which holds the guardians' signals.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn emergencies(state: &dyn StateRead) -> Result<Vec<(Region, EmergencyRecord)>, StateError> {
    let entries = state.scan(EmergencyRecord::PREFIX, &[], REGIONS_MAX)?;
    entries.iter().map(|(key, value)| Ok((region(key)?, decode_record(key, value)?))).collect()
}

/// Returns up to `limit` accounts that hold or have retired credits, ordered by account id.
///
/// # Errors
/// Fails if the state cannot be read.
pub fn credit_accounts(state: &dyn StateRead, limit: usize) -> Result<Vec<(AccountId, CreditRecord)>, StateError> {
    let entries = state.scan(CreditRecord::PREFIX, &[], limit)?;
    let named = |key: &[u8]| key.get(2..).and_then(|id| id.try_into().ok()).map(AccountId);
    entries
        .iter()
        .map(|(key, value)| Ok((named(key).ok_or_else(|| corrupt(key, "account"))?, decode_record(key, value)?)))
        .collect()
}

fn region(key: &[u8]) -> Result<Region, StateError> {
    let letters = key.get(2..).and_then(|letters| <[u8; 2]>::try_from(letters).ok());
    letters.and_then(|letters| Region::new(letters).ok()).ok_or_else(|| corrupt(key, "region"))
}

fn corrupt(key: &[u8], what: &str) -> StateError {
    StateError::Corrupt { key: hex::encode(key), reason: format!("the key contains no valid {what}") }
}
