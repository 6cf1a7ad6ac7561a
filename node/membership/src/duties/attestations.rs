//! Scheduling of sector attestations.
//!
//! Once per period, each voter attests its sector's registry root and conflict log head on the
//! ledger.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::status::{Duty, DutyRow, DutyState};
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::topology::{SectorAttestationRecord, SectorDigests};
use mesh30k_ledger::operation::AttestSector;
use mesh30k_ledger::types::{Hash, NodeId, SectorId, TimeMs, period_of};
use mesh30k_membership_core::lead::{PeriodDigest, end_of_period};

use super::retry::RetryState;

/// Delay after the end of a period, so that all voters have applied its last entries.
pub(super) const SETTLE_MS: u64 = 60_000;
/// Maximum additional jitter per voter, so that the mesh's voters do not all submit at once.
pub(super) const JITTER_MS: u64 = 3_600_000;
/// Maximum jitter for a voter that was down at its scheduled time. Jitter is still needed because
/// many voters may restart together.
pub(super) const LATE_JITTER_MS: u64 = 60_000;

/// The ledger and sector state needed to schedule an attestation.
pub(super) trait AttestationView {
    /// Returns the attestations for a sector and period.
    fn attestations(&self, period: u64, sector: SectorId) -> Option<SectorAttestationRecord>;
    /// Returns the sector's hosts and agentless voters that count as absent.
    fn away(&self, sector: SectorId) -> BTreeSet<NodeId>;
    /// Returns whether the node can pay the fee for the attestation `anchor`.
    fn can_pay(&self, anchor: &AttestSector) -> bool;
}

#[derive(Debug)]
struct AttestationDuty {
    anchor: AttestSector,
    progress: RetryState,
    /// The registry root and conflict log head, as attested by a majority of the sector's voters.
    anchored: Option<SectorDigests>,
    own_attestation: Option<SectorDigests>,
}

/// Tracks the attestation for the last period in each sector where this node votes.
#[derive(Debug)]
pub(super) struct AttestationScheduler {
    me: NodeId,
    duties: BTreeMap<SectorId, Option<AttestationDuty>>,
    last_done: BTreeMap<SectorId, TimeMs>,
}

impl AttestationScheduler {
    pub(super) const fn new(me: NodeId) -> Self {
        Self {
            me,
            duties: BTreeMap::new(),
            last_done: BTreeMap::new(),
        }
    }

    /// Returns the period to attest, which is the last completed one.
    pub(super) fn period(now: TimeMs) -> Option<u64> {
        period_of(now).checked_sub(1)
    }

    /// Returns the attestations to submit now.
    ///
    /// `sealed` maps each sector in which this node votes to its digest for the last period.
    pub(super) fn due(
        &mut self,
        now: TimeMs,
        sealed: &BTreeMap<SectorId, Option<PeriodDigest>>,
        view: &dyn AttestationView,
    ) -> Vec<AttestSector> {
        self.duties.retain(|sector, _| sealed.contains_key(sector));
        self.last_done
            .retain(|sector, _| sealed.contains_key(sector));

        let mut due = Vec::new();
        for (sector, digest) in sealed {
            // A new period replaces the duty of the previous one.
            let fresh = digest.filter(|digest| Some(digest.period) == Self::period(now));
            let slot = self.duties.entry(*sector).or_default();
            if slot.as_ref().map(|duty| duty.anchor.period) != fresh.map(|digest| digest.period) {
                let me = self.me;
                *slot = fresh.map(|digest| {
                    AttestationDuty::new(
                        *sector,
                        digest,
                        first_try(me, *sector, digest.period, now),
                    )
                });
            }

            let Some(duty) = slot else { continue };
            if duty.sync_with_ledger(self.me, now, view) {
                self.last_done.insert(*sector, now);
            }
            if duty
                .progress
                .begin_attempt_if_due(now, || view.can_pay(&duty.anchor))
            {
                due.push(AttestSector {
                    away: view.away(*sector),
                    ..duty.anchor.clone()
                });
            }
        }
        due
    }

    /// Counts the sectors in which the majority attestation differs from this node's digest.
    pub(super) fn disagreements(&self) -> usize {
        self.duties
            .values()
            .flatten()
            .filter(|duty| duty.disagrees())
            .count()
    }

    /// Returns one status row per sector.
    pub(super) fn rows(&self) -> Vec<DutyRow> {
        let row = |(sector, duty): (&SectorId, &Option<AttestationDuty>)| {
            let progress = duty.as_ref().map(|duty| duty.progress);
            DutyRow {
                duty: Duty::Attestation,
                subject: format!("sector {sector}"),
                state: progress.map_or(DutyState::Idle, |progress| progress.state),
                last_done: self.last_done.get(sector).copied(),
                next_at: progress.and_then(|progress| progress.next_at()),
                note: duty.as_ref().map_or_else(
                    || "the sector has no digest for the last day yet".to_owned(),
                    AttestationDuty::note,
                ),
            }
        };

        self.duties.iter().map(row).collect()
    }
}

impl AttestationDuty {
    const fn new(sector: SectorId, digest: PeriodDigest, first_try: TimeMs) -> Self {
        let heads = SectorDigests {
            registry_root: digest.root,
            conflicts_head: digest.conflicts_head,
        };
        let anchor = AttestSector {
            sector,
            period: digest.period,
            heads,
            away: BTreeSet::new(),
        };
        Self {
            anchor,
            progress: RetryState::waiting(first_try),
            anchored: None,
            own_attestation: None,
        }
    }

    /// Updates the status from the ledger. Returns `true` when this node's submitted attestation
    /// first appears there.
    fn sync_with_ledger(&mut self, me: NodeId, now: TimeMs, view: &dyn AttestationView) -> bool {
        if self.own_attestation.is_some() && self.anchored.is_some() {
            return false;
        }

        let record = view
            .attestations(self.anchor.period, self.anchor.sector)
            .unwrap_or_default();
        self.anchored = record.anchored;
        let before = self.own_attestation;
        self.own_attestation = record.reports.get(&me).copied();

        if self.own_attestation.is_some() {
            self.progress.done();
        } else if before.is_some() {
            // The ledger drops the open attestations when one of their voters loses its seat.
            self.progress = RetryState::waiting(now);
        }

        before.is_none() && self.own_attestation.is_some() && self.progress.tries > 0
    }

    fn disagrees(&self) -> bool {
        self.anchored
            .is_some_and(|anchored| anchored != self.anchor.heads)
    }

    fn note(&self) -> String {
        let period = self.anchor.period;
        let root = self.anchor.heads.registry_root.short();
        let anchored = match self.anchored {
            None => "not attested by a majority yet".to_owned(),
            Some(heads) if heads == self.anchor.heads => "anchored".to_owned(),
            Some(heads) => format!("the other voters attested {}", heads.registry_root.short()),
        };
        format!("day {period}, root {root}: {anchored}")
    }
}

/// Returns the time of a voter's first attempt: the end of the period plus a deterministic
/// per-voter jitter.
///
/// If that time has already passed, the attempt is scheduled shortly after `now`, with a smaller
/// jitter.
fn first_try(me: NodeId, sector: SectorId, period: u64, now: TimeMs) -> TimeMs {
    let seed = Hash::of(&encode(&(me, sector, period)));
    let seed = u64::from_le_bytes(*seed.as_bytes().first_chunk::<8>().unwrap_or(&[0; 8]));
    let spread = |span_ms: u64| seed.checked_rem(span_ms).unwrap_or(0);
    let planned = end_of_period(period).plus_ms(SETTLE_MS.saturating_add(spread(JITTER_MS)));

    // A voter that was down first needs time to learn which nodes are alive.
    if planned < now {
        now.plus_ms(SETTLE_MS.saturating_add(spread(LATE_JITTER_MS)))
    } else {
        planned
    }
}

#[cfg(test)]
mod tests;
