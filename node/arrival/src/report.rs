//! Reports of the events that this node orchestrates.

use hashlink::LinkedHashMap;
use mesh30k_api::events::{EventClassRow, EventReport, GatherAnswer, PredictionCounts, ReleaseErrorRow};
use mesh30k_arrival_core::event::{
    AggregatedAck, Agreement, CLASSES, EventId, GatherError, GatherOutcome, GatherRequest, Tally,
};
use mesh30k_arrival_core::quorum::{QuorumDecision, QuorumRates, decide};
use mesh30k_types::time::TimeUs;

/// Maximum number of reports kept. Reports of unexpired events are never evicted.
pub(super) const REPORTS_MAX: usize = 256;

/// The state of one event that this node orchestrates.
#[derive(Clone, Debug)]
pub(super) struct ReportEntry {
    pub(super) target: TimeUs,
    pub(super) at_once: bool,
    pub(super) thrown: bool,
    pub(super) expires: TimeUs,
    pub(super) enrolled: [u32; 6],
    pub(super) aggregate: Option<AggregatedAck>,
    /// Whether `aggregate` is a provisional progress report rather than the summary. Such a report is stored only once
    /// it decides the quorum.
    pub(super) is_provisional: bool,
    pub(super) answers: Vec<(String, u64)>,
    pub(super) cancelled: bool,
}

/// Current and recent events orchestrated by this node.
#[derive(Debug, Default)]
pub(super) struct Reports {
    entries: LinkedHashMap<EventId, ReportEntry>,
}

impl Reports {
    /// Adds a report, evicting an expired one if the store is full.
    pub(super) fn open(&mut self, event: EventId, entry: ReportEntry, now: TimeUs) {
        self.evict_expired(now);
        self.entries.insert(event, entry);
    }

    pub(super) fn get(&self, event: EventId) -> Option<&ReportEntry> {
        self.entries.get(&event)
    }

    pub(super) fn get_mut(&mut self, event: EventId) -> Option<&mut ReportEntry> {
        self.entries.get_mut(&event)
    }

    /// Returns up to `limit` reports, most recently started first.
    pub(super) fn newest(&self, limit: usize) -> impl Iterator<Item = (EventId, &ReportEntry)> {
        self.entries.iter().rev().take(limit).map(|(event, entry)| (*event, entry))
    }

    fn oldest_expired(&self, now: TimeUs) -> Option<EventId> {
        self.entries.iter().find(|(_, entry)| entry.expires <= now).map(|(event, _)| *event)
    }

    /// Returns whether there is room for another report. An expired report counts as free space.
    pub(super) fn has_capacity(&self, now: TimeUs) -> bool {
        self.entries.len() < REPORTS_MAX || self.oldest_expired(now).is_some()
    }

    /// Evicts the oldest expired event if the store is full.
    fn evict_expired(&mut self, now: TimeUs) {
        if self.entries.len() >= REPORTS_MAX
            && let Some(event) = self.oldest_expired(now)
        {
            self.entries.remove(&event);
        }
    }
}

impl ReportEntry {
    fn tally(&self) -> Tally {
        self.aggregate.as_ref().map_or_else(|| Tally::all_transit(&self.enrolled), |aggregate| aggregate.tally.clone())
    }

    /// Evaluates whether enough agents released within the requested window.
    pub(super) fn gather(
        &self,
        event: EventId,
        request: &GatherRequest,
        now: TimeUs,
    ) -> Result<GatherAnswer, GatherError> {
        let tally = self.tally();
        let outcome = request.judge(&tally, self.expires.since_us(now).max(0))?;
        let report = self.report(event, now);
        let (outcome, ready_ppm, advice) = match outcome {
            GatherOutcome::Success { ready_ppm } => ("SUCCESS", ready_ppm, Vec::new()),
            GatherOutcome::Partial { ready_ppm, advice } => ("PARTIAL", ready_ppm, advice),
        };
        Ok(GatherAnswer {
            outcome: outcome.to_owned(),
            ready_ppm,
            wanted_ppm: request.ready_ppm,
            window_us: request.counted_window_us(),
            in_window: tally.errors.within(request.window_us),
            advice,
            agreement: Agreement::of(&self.answers, report.enrolled),
            report,
        })
    }

    /// Builds the report as of `now`. Counts cover all agents enrolled at dispatch.
    pub(super) fn report(&self, event: EventId, now: TimeUs) -> EventReport {
        let tally = self.tally();
        let counts = tally.trinary();
        let state = match (&self.aggregate, self.cancelled) {
            (_, true) => "cancelled",
            (Some(_), _) if self.is_provisional => "decided",
            (Some(_), _) => "complete",
            (None, _) if now < self.target => "planned",
            (None, _) => "running",
        };
        // Agents in TRANSIT may still answer until the event expires.
        let remaining_us = self.expires.since_us(now).max(0);
        let quorum = match decide(&counts, &QuorumRates::default(), remaining_us) {
            Ok(QuorumDecision::Proceed { .. }) => "PROCEED",
            Ok(QuorumDecision::ResolveConflicts) => "RESOLVE_CONFLICTS",
            Ok(QuorumDecision::Wait { wait_us }) if wait_us > 0 && tally.awaited() > 0 => "WAIT",
            Ok(QuorumDecision::Wait { .. } | QuorumDecision::Retry) | Err(_) => "RETRY",
        };
        let class_row = |class| {
            let counts = tally.class(class);
            EventClassRow {
                class,
                enrolled: u64::from(counts.enrolled),
                ready: u64::from(counts.released),
                late: if self.at_once { 0 } else { u64::from(counts.late) },
                conflict: u64::from(counts.conflict),
                transit: u64::from(counts.transit),
            }
        };
        EventReport {
            event,
            state: state.to_owned(),
            at_us: self.target.0,
            at_once: self.at_once,
            thrown: self.thrown,
            enrolled: counts.enrolled(),
            ready: counts.ready,
            transit: counts.transit,
            conflict: counts.conflict,
            unattended: u64::from(tally.unattended),
            conflicts: tally.conflicts.clone(),
            armed_by_target: u64::from(tally.sum(|c| c.armed_by_target)),
            estimated_within_5ms: tally.errors.within(5_000),
            estimated_within_10ms: tally.errors.within(10_000),
            estimated_within_50ms: tally.errors.within(50_000),
            quorum: quorum.to_owned(),
            corrected: self.aggregate.as_ref().is_some_and(|aggregate| aggregate.correction),
            hedged: u64::from(tally.hedged),
            duplicates: u64::from(tally.duplicates),
            predictions: PredictionCounts {
                measured: u64::from(tally.timed),
                arrival_within_50ms: u64::from(tally.predicted),
                work_within_50ms: u64::from(tally.work_predicted),
            },
            errors: tally.errors.ranges().map(error_row).collect(),
            answers: self.answers.clone(),
            classes: CLASSES.into_iter().map(class_row).filter(|row| row.enrolled > 0).collect(),
        }
    }
}

fn error_row((from_us, to_us, count): (Option<i64>, Option<i64>, u32)) -> ReleaseErrorRow {
    ReleaseErrorRow { from_us, to_us, count: u64::from(count) }
}

#[cfg(test)]
mod tests {
    use mesh30k_api::events::Until;

    use super::*;

    #[test]
    fn unexpired_event_is_never_evicted() {
        let entry = |expires| ReportEntry {
            at_once: false,
            thrown: false,
            target: TimeUs(expires),
            expires: TimeUs(expires),
            enrolled: [1; 6],
            aggregate: None,
            is_provisional: false,
            answers: Vec::new(),
            cancelled: true,
        };
        let id = |n: usize| EventId::new(TimeUs(n as i64 * 1_000), &[0; 32]);
        let mut reports = Reports::default();
        for n in 0..REPORTS_MAX {
            assert!(reports.has_capacity(TimeUs(0)));
            reports.entries.insert(id(n), entry(if n == 7 { 500 } else { 9_000 }));
        }
        assert!(!reports.has_capacity(TimeUs(499)));
        reports.evict_expired(TimeUs(499));
        assert_eq!(reports.entries.len(), REPORTS_MAX, "unexpired events are not evicted");
        assert!(reports.has_capacity(TimeUs(500)));
        reports.evict_expired(TimeUs(500));
        assert!(!reports.entries.contains_key(&id(7)) && reports.entries.contains_key(&id(0)));
    }

    #[test]
    fn provisional_counts_satisfy_only_callers_that_wait_for_the_quorum() {
        let event = EventId::new(TimeUs(1), &[0; 32]);
        let target = TimeUs(1_000);
        let from = mesh30k_ledger::types::Scope::Global;
        let counts = AggregatedAck {
            event,
            from,
            correction: false,
            sent_at: target,
            prepare_delay_us: 0,
            tally: Tally::default(),
        };
        let reached = |aggregate, is_provisional| {
            let at_once = false;
            let thrown = false;
            let cancelled = false;
            let answers = Vec::new();
            let expires = target;
            let enrolled = [0; 6];
            let entry = ReportEntry {
                target,
                at_once,
                thrown,
                expires,
                enrolled,
                aggregate,
                is_provisional,
                answers,
                cancelled,
            };
            [Until::Decided, Until::Complete].map(|until| until.is_reached(&entry.report(event, target)))
        };
        assert_eq!(reached(None, false), [false, false]);
        assert_eq!(reached(Some(counts.clone()), true), [true, false]);
        assert_eq!(reached(Some(counts), false), [true, true]);
    }

    #[test]
    fn all_agents_in_transit_before_first_summary() {
        let entry = ReportEntry {
            at_once: false,
            thrown: false,
            target: TimeUs(1_000),
            expires: TimeUs(5_000),
            enrolled: [3, 0, 2, 0, 0, 0],
            aggregate: None,
            is_provisional: false,
            answers: Vec::new(),
            cancelled: false,
        };
        let event = EventId::new(TimeUs(1), &[0; 32]);
        let mut reports = Reports::default();
        reports.open(event, entry.clone(), TimeUs(0));
        reports.open(EventId::new(TimeUs(2_000), &[0; 32]), entry.clone(), TimeUs(0));
        let newest: Vec<EventId> = reports.newest(5).map(|(event, _)| event).collect();
        assert!(newest.len() == 2 && newest[1] == event, "the last one started comes first");
        let report = entry.report(event, TimeUs(500));
        assert_eq!((report.enrolled, report.transit, report.state.as_str()), (5, 5, "planned"));
        assert_eq!(report.quorum, "WAIT");
        assert_eq!(report.classes.len(), 2);
        assert_eq!(entry.report(event, TimeUs(1_500)).state, "running");
        assert_eq!(entry.report(event, TimeUs(5_000)).quorum, "RETRY", "an expired event is not awaited");
    }
}
