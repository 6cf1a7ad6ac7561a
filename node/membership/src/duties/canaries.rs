//! Scheduling of a sector voter's reports on canaries.
//!
//! Only a sector's coordinator sees its events. A voter therefore sums its own counts and those of
//! the nodes that it saw as coordinator during the canary. It does not ask the other voters, so
//! they cannot influence its report.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_api::status::{Duty, DutyRow};
use mesh30k_ledger::features::governance::canary::{
    CanaryRecord, Measurement, Metric, ReportCanary,
};
use mesh30k_ledger::types::{NodeId, ProposalId, SectorId, TimeMs};
use mesh30k_membership_core::sli::Counts;
use mesh30k_membership_core::tuning::measure;

use super::retry::RetryState;

/// Delay after the end of a measurement, so that its last events finish and block time catches up.
const SETTLE_MS: u64 = 2_000;
/// Number of attempts that require the counts of every coordinator. The next attempt, after 90 s,
/// reports whatever counts are available.
const PATIENT_TRIES: u32 = 2;

#[derive(Debug)]
struct ReportDuty {
    /// The voters that this node has seen as the sector's coordinator since the canary started.
    coordinators: BTreeSet<NodeId>,
    progress: RetryState,
}

/// A report to measure and submit now.
#[derive(Debug)]
pub(super) struct DueReport {
    pub(super) proposal: ProposalId,
    pub(super) sector: SectorId,
    /// The nodes whose counts make up the measurement.
    pub(super) sources: BTreeSet<NodeId>,
    metric: Metric,
    accepts_gaps: bool,
}

impl DueReport {
    /// Builds the report from the sum of the sources' counts. Returns `None` if a later attempt may
    /// get missing counts.
    pub(super) fn report(&self, counts: &Counts, is_complete: bool) -> Option<ReportCanary> {
        let measurement = measure(self.metric, counts);
        let report = ReportCanary {
            proposal: self.proposal,
            sector: self.sector,
            measurement,
        };
        (is_complete || self.accepts_gaps).then_some(report)
    }
}

/// Tracks the running canaries in the sectors where this node votes.
#[derive(Debug)]
pub(super) struct CanaryScheduler {
    me: NodeId,
    duties: BTreeMap<(ProposalId, SectorId), ReportDuty>,
}

impl CanaryScheduler {
    pub(super) const fn new(me: NodeId) -> Self {
        Self {
            me,
            duties: BTreeMap::new(),
        }
    }

    /// Notes each sector's current coordinator, and returns the reports that are due.
    pub(super) fn due(
        &mut self,
        now: TimeMs,
        running: &[CanaryRecord],
        coordinator_of: impl Fn(SectorId) -> Option<NodeId>,
        can_pay: impl Fn(ReportCanary) -> bool,
    ) -> Vec<DueReport> {
        let mut before = std::mem::take(&mut self.duties);
        let mut due = Vec::new();
        for record in running.iter().filter(|record| !record.is_superseded) {
            let proposal = record.proposal;
            for (&sector, reports) in &record.reports {
                let Some(own_report) = reports.0.get(&self.me) else {
                    continue;
                };

                let mut duty = before
                    .remove(&(proposal, sector))
                    .unwrap_or_else(|| ReportDuty {
                        coordinators: BTreeSet::new(),
                        progress: RetryState::waiting(record.ends_at().plus_ms(SETTLE_MS)),
                    });

                duty.coordinators.extend(coordinator_of(sector));
                duty.coordinators
                    .retain(|node| reports.0.contains_key(node));
                if own_report.is_some() {
                    duty.progress.done();
                }

                // The measurement is not known yet, so a placeholder checks whether the fee can be
                // paid.
                let any_report = ReportCanary {
                    proposal,
                    sector,
                    measurement: Measurement {
                        value: 0,
                        samples: 0,
                    },
                };
                if !duty.coordinators.is_empty()
                    && duty
                        .progress
                        .begin_attempt_if_due(now, || can_pay(any_report))
                {
                    let sources = duty.coordinators.iter().copied().chain([self.me]).collect();
                    let metric = record.canary.metric;
                    let accepts_gaps = duty.progress.tries > PATIENT_TRIES;
                    due.push(DueReport {
                        proposal,
                        sector,
                        sources,
                        metric,
                        accepts_gaps,
                    });
                }

                self.duties.insert((proposal, sector), duty);
            }
        }
        due
    }

    /// Returns one status row per report.
    pub(super) fn rows(&self) -> impl Iterator<Item = DutyRow> + '_ {
        self.duties
            .iter()
            .map(|((proposal, sector), duty)| DutyRow {
                duty: Duty::Canary,
                subject: format!("sector {sector}"),
                state: duty.progress.state,
                last_done: None,
                next_at: duty.progress.next_at(),
                note: format!("report on the canary of proposal {proposal}"),
            })
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::features::governance::canary::{Canary, SectorReports};

    use super::*;

    const SECTOR: SectorId = SectorId(4);
    const ENDS_MS: u64 = 60_000;

    /// Returns a canary in one sector, whose voters are nodes 1 to 4.
    fn record() -> CanaryRecord {
        let metric = Metric::QuorumRate;
        let canary = Canary {
            changes: Vec::new(),
            sectors: [SECTOR].into(),
            metric,
            bound: 1,
            duration_ms: ENDS_MS,
        };
        let reports = [(
            SECTOR,
            SectorReports((1..=4).map(|voter| (NodeId(voter), None)).collect()),
        )]
        .into();
        CanaryRecord {
            proposal: ProposalId(1),
            canary,
            started_at: TimeMs(0),
            reports,
            is_superseded: false,
        }
    }

    fn poll(
        scheduler: &mut CanaryScheduler,
        now_ms: u64,
        record: &CanaryRecord,
        coordinator: u64,
    ) -> Vec<DueReport> {
        scheduler.due(
            TimeMs(now_ms),
            std::slice::from_ref(record),
            |_| Some(NodeId(coordinator)),
            |_| true,
        )
    }

    #[test]
    fn voter_reports_once_and_asks_only_coordinators() {
        let mut scheduler = CanaryScheduler::new(NodeId(1));
        let mut record = record();
        for (now_ms, coordinator) in [(0, 2), (10_000, 99), (ENDS_MS, 3)] {
            assert!(poll(&mut scheduler, now_ms, &record, coordinator).is_empty());
        }
        let due = poll(&mut scheduler, ENDS_MS + SETTLE_MS, &record, 3);
        assert_eq!(due[0].sources, [1, 2, 3].map(NodeId).into());
        let report = due[0].report(&Counts::default(), true).unwrap();
        record
            .reports
            .get_mut(&SECTOR)
            .unwrap()
            .0
            .insert(NodeId(1), Some(report.measurement));
        assert!(poll(&mut scheduler, 4 * ENDS_MS, &record, 3).is_empty());
        assert!(
            poll(
                &mut CanaryScheduler::new(NodeId(5)),
                4 * ENDS_MS,
                &record,
                3
            )
            .is_empty(),
            "not a voter"
        );
    }

    #[test]
    fn unreachable_coordinator_delays_report_but_not_past_deadline() {
        let mut scheduler = CanaryScheduler::new(NodeId(1));
        let record = record();
        let reported_ms = (0..record.deadline().0).step_by(10_000).find(|now_ms| {
            poll(&mut scheduler, *now_ms, &record, 2)
                .iter()
                .any(|due| due.report(&Counts::default(), false).is_some())
        });
        assert_eq!(reported_ms, Some(ENDS_MS + 100_000));
    }
}
