//! What became of the events this node orchestrates.

use std::collections::{BTreeMap, VecDeque};

use mesh30k_core::event::{
    AggregatedAck, Agreement, CLASSES, EventId, GatherError, GatherOutcome, GatherRequest, Tally,
};
use mesh30k_core::quorum::{QuorumDecision, QuorumRates, decide};
use mesh30k_core::time::TimeUs;

use mesh30k_api::events::{EventClassRow, EventReport, GatherAnswer, ReleaseErrorRow};

/// Reports of events kept; those whose time is not over are never forgotten.
pub(super) const REPORTS_MAX: usize = 256;

/// One event this node orchestrates.
#[derive(Clone, Debug)]
pub(super) struct ReportEntry {
    pub(super) target: TimeUs,
    pub(super) at_once: bool,
    pub(super) thrown: bool,
    pub(super) expires: TimeUs,
    pub(super) enrolled: [u32; 6],
    pub(super) aggregate: Option<AggregatedAck>,
    pub(super) answers: Vec<(String, u64)>,
    pub(super) cancelled: bool,
}

/// The events this node orchestrates, or did.
#[derive(Debug, Default)]
pub(super) struct Reports {
    entries: BTreeMap<EventId, ReportEntry>,
    order: VecDeque<EventId>,
}

impl Reports {
    /// Keeps one more.
    pub(super) fn open(&mut self, event: EventId, entry: ReportEntry, now: TimeUs) {
        self.make_room(now);
        self.order.push_back(event);
        self.entries.insert(event, entry);
    }

    pub(super) fn get(&self, event: EventId) -> Option<&ReportEntry> {
        self.entries.get(&event)
    }

    pub(super) fn get_mut(&mut self, event: EventId) -> Option<&mut ReportEntry> {
        self.entries.get_mut(&event)
    }

    /// The newest, the last one started first.
    pub(super) fn newest(&self, limit: usize) -> impl Iterator<Item = (EventId, &ReportEntry)> {
        self.order.iter().rev().take(limit).filter_map(|event| Some((*event, self.entries.get(event)?)))
    }

    fn is_over(&self, event: &EventId, now: TimeUs) -> bool {
        self.entries.get(event).is_none_or(|entry| entry.expires <= now)
    }

    /// Whether one more can be kept: there is a place, or an event whose time is over gives up its own.
    pub(super) fn has_room(&self, now: TimeUs) -> bool {
        self.order.len() < REPORTS_MAX || self.order.iter().any(|event| self.is_over(event, now))
    }

    /// Forgets the oldest event whose time is over, if there are too many.
    fn make_room(&mut self, now: TimeUs) {
        let oldest = self.order.iter().position(|event| self.is_over(event, now));
        if self.order.len() >= REPORTS_MAX
            && let Some(event) = oldest.and_then(|place| self.order.remove(place))
        {
            self.entries.remove(&event);
        }
    }
}

impl ReportEntry {
    fn tally(&self) -> Tally {
        self.aggregate.as_ref().map_or_else(|| Tally::all_transit(&self.enrolled), |aggregate| aggregate.tally.clone())
    }

    /// Judges who was ready in time.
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

    /// The report as of `now`: what was heard so far, over everybody enrolled at dispatch.
    pub(super) fn report(&self, event: EventId, now: TimeUs) -> EventReport {
        let tally = self.tally();
        let counts = tally.trinary();
        let state = match (&self.aggregate, self.cancelled) {
            (_, true) => "cancelled",
            (Some(_), _) => "complete",
            (None, _) if now < self.target => "planned",
            (None, _) => "running",
        };
        // Until the ends of its corrections somebody in TRANSIT may still be heard.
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
    use super::*;

    #[test]
    fn an_event_that_may_come_again_is_never_forgotten_for_another() {
        let entry = |expires| ReportEntry {
            at_once: false,
            thrown: false,
            target: TimeUs(expires),
            expires: TimeUs(expires),
            enrolled: [1; 6],
            aggregate: None,
            answers: Vec::new(),
            cancelled: true,
        };
        let id = |n: usize| EventId::new(TimeUs(n as i64 * 1_000), &[0; 32]);
        let mut reports = Reports::default();
        for n in 0..REPORTS_MAX {
            assert!(reports.has_room(TimeUs(0)));
            reports.order.push_back(id(n));
            reports.entries.insert(id(n), entry(if n == 7 { 500 } else { 9_000 }));
        }
        assert!(!reports.has_room(TimeUs(499)));
        reports.make_room(TimeUs(499));
        assert_eq!(reports.entries.len(), REPORTS_MAX, "nothing is over: nothing is forgotten");
        assert!(reports.has_room(TimeUs(500)));
        reports.make_room(TimeUs(500));
        assert!(!reports.entries.contains_key(&id(7)) && reports.entries.contains_key(&id(0)));
    }

    #[test]
    fn before_the_first_summary_everybody_enrolled_is_in_transit() {
        let entry = ReportEntry {
            at_once: false,
            thrown: false,
            target: TimeUs(1_000),
            expires: TimeUs(5_000),
            enrolled: [3, 0, 2, 0, 0, 0],
            aggregate: None,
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
        assert_eq!(entry.report(event, TimeUs(5_000)).quorum, "RETRY", "nobody waits for what can't come");
    }
}
