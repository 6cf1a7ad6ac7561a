//! Demotion of voters that miss their attestations.
//!
//! The ledger replaces such a voter, and ranks it lower as a candidate for [`DEMOTION_DAYS`]. The
//! lower rank is needed because the ledger prefers candidates with few seats, and would otherwise
//! select the same node again.

use super::{NodeRecord, SectorAttestationRecord, index};
use crate::state::{StateError, decode_record};
use crate::types::{NodeId, SectorId, period_of};
use crate::working::WorkingState;

/// Number of days for which a demoted node has a lower rank as a candidate for a seat.
pub const DEMOTION_DAYS: u64 = 30;
/// Maximum number of demotions that one attestation checks for expiry, in order of node id. If
/// there are more, those of the nodes with the highest ids can end late.
const MAX_DEMOTIONS_CHECKED: usize = 256;

/// Returns whether `voter` has missed the sector's last two periods that can no longer be attested.
/// Only a final period counts, so a minority of the voters cannot cause a miss, and neither can an
/// outage of the sector or the ledger.
pub(super) fn has_missed_two_periods(
    working: &WorkingState<'_>,
    sector: SectorId,
    voter: NodeId,
) -> Result<bool, StateError> {
    let today = period_of(working.now);
    for days_ago in [2, 3] {
        let Some(period) = today.checked_sub(days_ago) else {
            return Ok(false);
        };
        let record: Option<SectorAttestationRecord> =
            working.read(&SectorAttestationRecord::key(period, sector))?;
        if !record
            .is_some_and(|record| record.anchored.is_some() && record.missing.contains(&voter))
        {
            return Ok(false);
        }
    }
    Ok(true)
}

impl WorkingState<'_> {
    pub(super) fn is_demoted(&self, node: NodeId) -> Result<bool, StateError> {
        Ok(self.get(&index::demotion(node))?.is_some())
    }

    /// Demotes a node for [`DEMOTION_DAYS`], unless it has been deregistered.
    pub(super) fn demote(&mut self, id: NodeId) -> Result<(), StateError> {
        let Some(node) = self.read::<NodeRecord>(&NodeRecord::key(id))? else {
            return Ok(());
        };
        let until = period_of(self.now).saturating_add(DEMOTION_DAYS);
        self.write(index::demotion(id), &(id, until));
        self.index_volunteer(&node)
    }

    /// Removes the demotions that have expired.
    pub(super) fn expire_demotions(&mut self) -> Result<(), StateError> {
        for (key, value) in self.scan(index::DEMOTIONS, MAX_DEMOTIONS_CHECKED)? {
            let (id, until): (NodeId, u64) = decode_record(&key, &value)?;
            if until <= period_of(self.now) {
                self.remove(key);
                self.index_volunteer(&self.must_read(&NodeRecord::key(id))?)?;
            }
        }
        Ok(())
    }
}
