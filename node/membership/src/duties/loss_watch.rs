//! Decides when a validator reports that a sector has lost its quorum.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::features::topology::{LOSS_REPORT_LIFETIME_MS, SectorRecord};
use mesh30k_ledger::operation::ReportLostSector;
use mesh30k_ledger::types::{NodeId, SectorId, TimeMs};

/// Factor on the delay for voters that were already missing when the watch began. After an outage
/// of the whole network, the hubs need time to return.
const RESTART_FACTOR: u64 = 10;
/// A longer pause between two observations means that this process was suspended, so the watch
/// begins again.
const PAUSE_MAX_MS: u64 = 60_000;
/// Interval at which a report is repeated, so that it does not expire while the sector stays lost.
const REPEAT_MS: u64 = LOSS_REPORT_LIFETIME_MS / 3;

/// Tracks the voters to which a validator has no connection. Times are monotonic.
#[derive(Debug, Default)]
pub(super) struct LossWatch {
    observed: Option<TimeMs>,
    /// Maps each disconnected voter to the time from which it counts as lost.
    lost_from: BTreeMap<NodeId, TimeMs>,
    /// The recent reports and their times.
    reported: BTreeMap<SectorId, (ReportLostSector, TimeMs)>,
}

impl LossWatch {
    /// Records the voters that are disconnected now. They count as lost after `delay_ms`.
    pub(super) fn observe(
        &mut self,
        now: TimeMs,
        delay_ms: u64,
        missing: impl IntoIterator<Item = NodeId>,
    ) {
        // At start-up or after a pause, discard the recorded deadlines and use a longer delay.
        let is_running = self
            .observed
            .replace(now)
            .is_some_and(|last| now.since_ms(last) <= PAUSE_MAX_MS);
        let deadline = now.plus_ms(if is_running {
            delay_ms
        } else {
            delay_ms.saturating_mul(RESTART_FACTOR)
        });

        if !is_running {
            self.lost_from.clear();
        }
        self.lost_from = missing
            .into_iter()
            .map(|node| (node, self.lost_from.get(&node).copied().unwrap_or(deadline)))
            .collect();
        self.reported
            .retain(|_, (_, at)| now.since_ms(*at) < REPEAT_MS);
    }

    /// Returns the report to submit for `sector` now, if there is one.
    pub(super) fn due(&mut self, now: TimeMs, sector: &SectorRecord) -> Option<ReportLostSector> {
        let is_lost = |voter: &NodeId| self.lost_from.get(voter).is_some_and(|from| *from <= now);
        let lost: BTreeSet<NodeId> = sector.voters.iter().copied().filter(is_lost).collect();
        if lost.is_empty() || lost.len() < sector.fatal_losses() {
            return None;
        }

        let report = ReportLostSector {
            sector: sector.id,
            generation: sector.generation,
            lost,
        };
        if self
            .reported
            .get(&sector.id)
            .is_some_and(|(last, _)| *last == report)
        {
            return None;
        }

        self.reported.insert(sector.id, (report.clone(), now));
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes once every ten seconds from `from_s` to `to_s`. Returns the seconds at which a
    /// report is due.
    fn reports(watch: &mut LossWatch, from_s: u64, to_s: u64, missing: &[u64]) -> Vec<u64> {
        let sector = SectorRecord {
            id: SectorId(0),
            agents: 1,
            away: 0,
            clusters: 1,
            first_open: 0,
            nodes: Vec::new(),
            voters: [1, 2, 3].map(NodeId).into(),
            replaced: 0,
            generation: 0,
        };
        let is_due = |second: &u64| {
            let now = TimeMs(second * 1_000);
            watch.observe(now, 120_000, missing.iter().copied().map(NodeId));
            watch.due(now, &sector).is_some()
        };
        (from_s..=to_s).step_by(10).filter(is_due).collect()
    }

    #[test]
    fn sector_is_reported_while_a_majority_stays_lost() {
        let mut watch = LossWatch::default();
        assert!(reports(&mut watch, 0, 0, &[]).is_empty());
        assert!(
            reports(&mut watch, 10, 500, &[1]).is_empty(),
            "the sector has a quorum"
        );
        assert!(reports(&mut watch, 510, 620, &[1, 2]).is_empty());
        assert!(
            reports(&mut watch, 630, 630, &[1]).is_empty(),
            "node 2 has returned in time"
        );
        assert_eq!(reports(&mut watch, 640, 820, &[1, 2]), [760, 790, 820]);
    }

    #[test]
    fn validator_waits_longer_after_a_start_or_a_pause() {
        let mut watch = LossWatch::default();
        assert_eq!(reports(&mut watch, 0, 1_200, &[1, 2, 3]), [1_200]);
        assert_eq!(reports(&mut watch, 5_000, 6_200, &[1, 2, 3]), [6_200]);
    }
}
