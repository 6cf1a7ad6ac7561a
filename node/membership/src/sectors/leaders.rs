//! A sans-IO cache of each sector's last known coordinator.

use std::collections::BTreeMap;
use std::sync::Arc;

use mesh30k_ledger::keys::Signature;
use mesh30k_ledger::types::{NodeId, SectorId};
use mesh30k_membership_core::conflict::ConflictCounts;
use mesh30k_membership_core::lead::summary_period_us;
use mesh30k_membership_core::registry::SectorSummary;
use mesh30k_types::time::TimeUs;

use crate::control::Coordinator;

/// Maximum number of cached sectors, about ten times the expected number.
const SECTORS_MAX: usize = 4_096;
/// A summary is ignored after this many summary intervals.
const SUMMARY_PERIODS_MAX: i64 = 3;

/// The known leadership state of one sector.
#[derive(Clone, Debug)]
pub(super) struct SectorLeadership {
    /// The coordinator with the highest known term.
    pub(super) coordinator: Coordinator,
    /// The signed votes that elected the coordinator.
    pub(super) votes: Vec<(NodeId, Signature)>,
    /// The time at which the coordinator was last confirmed.
    pub(super) heard: TimeUs,
    /// The latest summary, if one has arrived.
    pub(super) summary: Option<Arc<SectorSummary>>,
}

impl SectorLeadership {
    /// Returns the summary, unless it is outdated for a mesh of `sectors` sectors.
    pub(super) fn recent_summary(self, now: TimeUs, sectors: usize) -> Option<Arc<SectorSummary>> {
        let age_max_us = summary_period_us(sectors).saturating_mul(SUMMARY_PERIODS_MAX);
        self.summary
            .filter(|summary| now.since_us(summary.at.wall) <= age_max_us)
    }
}

/// The coordinator cache. Claims from a term older than the latest known term are ignored.
#[derive(Clone, Debug, Default)]
pub(super) struct Leaders {
    sectors: BTreeMap<SectorId, SectorLeadership>,
}

impl Leaders {
    /// Records that `coordinator` leads `sector`. Returns `false` if the claim is stale or the
    /// cache is full.
    pub(super) fn on_claim(
        &mut self,
        sector: SectorId,
        coordinator: Coordinator,
        now: TimeUs,
    ) -> bool {
        let is_full = self.sectors.len() >= SECTORS_MAX;
        match self.sectors.get_mut(&sector) {
            Some(cached) if coordinator.term < cached.coordinator.term => false,
            // A term has only one leader, so reject a claim that names a different node for a known
            // term.
            Some(cached) if coordinator.term == cached.coordinator.term => {
                let same = cached.coordinator.node == coordinator.node;
                if same {
                    cached.heard = cached.heard.max(now);
                }
                same
            }
            Some(cached) => {
                cached.coordinator = coordinator;
                cached.heard = now;
                true
            }
            None if is_full => false,
            None => {
                self.sectors.insert(
                    sector,
                    SectorLeadership {
                        coordinator,
                        votes: Vec::new(),
                        heard: now,
                        summary: None,
                    },
                );
                true
            }
        }
    }

    /// Replaces the votes of a sector's coordinator.
    pub(super) fn set_votes(&mut self, sector: SectorId, votes: &[(NodeId, Signature)]) {
        self.sectors
            .entry(sector)
            .and_modify(|cached| votes.clone_into(&mut cached.votes));
    }

    /// Records a coordinator's summary. Returns `false` if it is stale.
    pub(super) fn on_summary(
        &mut self,
        coordinator: Coordinator,
        summary: SectorSummary,
        now: TimeUs,
    ) -> bool {
        if !self.on_claim(summary.sector, coordinator, now) {
            return false;
        }
        let Some(cached) = self.sectors.get_mut(&summary.sector) else {
            return false;
        };
        let is_newer = cached
            .summary
            .as_ref()
            .is_none_or(|old| summary.is_newer_than(old));
        if is_newer {
            cached.summary = Some(Arc::new(summary));
        }
        is_newer
    }

    pub(super) fn conflict_counts(&self) -> ConflictCounts {
        let summaries = self
            .sectors
            .values()
            .filter_map(|leading| leading.summary.as_ref());
        summaries.fold(ConflictCounts::default(), |sum, summary| {
            sum.plus(summary.conflicts)
        })
    }

    pub(super) fn get(&self, sector: SectorId) -> Option<&SectorLeadership> {
        self.sectors.get(&sector)
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_membership_core::fencing::FencingToken;
    use mesh30k_types::wire::Hlc;

    use super::*;

    const SECTOR: SectorId = SectorId(3);

    fn leads(term: u64, node: u64) -> Coordinator {
        Coordinator {
            term,
            node: NodeId(node),
        }
    }

    #[test]
    fn summary_expires_after_three_intervals() {
        let summary = Some(Arc::default());
        let known = SectorLeadership {
            coordinator: leads(1, 1),
            votes: Vec::new(),
            heard: TimeUs(0),
            summary,
        };
        assert!(
            known
                .clone()
                .recent_summary(TimeUs(60_000_000), 20)
                .is_some()
        );
        assert!(known.recent_summary(TimeUs(60_000_001), 20).is_none());
    }

    #[test]
    fn newer_term_wins_and_older_is_rejected() {
        let mut leaders = Leaders::default();
        assert!(leaders.on_claim(SECTOR, leads(2, 7), TimeUs(1)));
        assert!(!leaders.on_claim(SECTOR, leads(1, 8), TimeUs(2)));
        assert!(
            !leaders.on_claim(SECTOR, leads(2, 8), TimeUs(2)),
            "a term has one leader"
        );
        assert_eq!(leaders.get(SECTOR).unwrap().coordinator, leads(2, 7));
        assert!(leaders.on_claim(SECTOR, leads(2, 7), TimeUs(9)));
        assert_eq!(leaders.get(SECTOR).unwrap().heard, TimeUs(9));
        assert!(leaders.on_claim(SECTOR, leads(3, 8), TimeUs(10)));
        assert_eq!(leaders.get(SECTOR).unwrap().coordinator, leads(3, 8));
    }

    #[test]
    fn older_summary_is_ignored() {
        let mut leaders = Leaders::default();
        let summary = |index| SectorSummary {
            sector: SECTOR,
            version: FencingToken::new(1, index),
            at: Hlc::default(),
            conflicts: ConflictCounts::default(),
            ..SectorSummary::default()
        };
        assert!(leaders.on_summary(leads(1, 7), summary(5), TimeUs(1)));
        assert!(!leaders.on_summary(leads(1, 7), summary(4), TimeUs(2)));
        assert!(leaders.on_summary(leads(1, 7), summary(6), TimeUs(3)));
        assert_eq!(
            leaders
                .get(SECTOR)
                .unwrap()
                .summary
                .as_ref()
                .unwrap()
                .version,
            FencingToken::new(1, 6)
        );
    }
}
