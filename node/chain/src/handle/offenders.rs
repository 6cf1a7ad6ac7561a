//! Validators that are suspended from leadership.

use mesh30k_consensus::raft::Offence;
use mesh30k_ledger::types::TimeMs;
use mesh30k_runtime::clock;

use super::LedgerHandle;

impl LedgerHandle {
    /// Returns the offences whose suspensions are in force, one per offender. Those that signed complaints prove take
    /// precedence over those that only this validator has seen.
    #[must_use]
    pub fn offences(&self) -> Vec<Offence> {
        let mut offences = self.proven_offences();
        let mut seen = self.validator().map(|side| side.group.offences()).unwrap_or_default();
        seen.retain(|own| !own.remaining.is_zero() && offences.iter().all(|proven| proven.member != own.member));
        offences.extend(seen);
        offences
    }

    /// Applies the stored complaints to the Raft group. They may have arrived by gossip, or date from before a restart
    /// or from an earlier epoch.
    pub(crate) fn resume_suspensions(&self) {
        let Some(side) = self.validator() else { return };
        for offence in self.proven_offences().into_iter().filter(|offence| !side.group.is_suspended(offence.member)) {
            side.group.resume_suspension(offence);
        }
    }

    fn proven_offences(&self) -> Vec<Offence> {
        let entries = self.evidence_store().entries();
        let now = TimeMs(clock::wall_ms());
        entries.iter().filter_map(|(_, kept)| kept.evidence.suspension()?.offence(now)).collect()
    }
}
