//! State shared between the arrival thread and the rest of the node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use mesh30k_api::events::{EventAgentsPage, EventReport};
use mesh30k_arrival_core::event::EventId;
use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_membership_core::conflict::{Outbox, Suspicion};
use mesh30k_membership_core::freeze::FreezeView;
use mesh30k_membership_core::impedance::Impedance;
use mesh30k_membership_core::reliability::Outcomes;
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_types::time::TimeUs;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::harness::Harness;
use super::participation::ParticipationLog;
use super::programs::Programs;
use super::report::{REPORTS_MAX, ReportEntry, Reports};
use super::upcoming::Upcoming;
use super::view::{ArrivalClock, Rules};
use super::warm_up::WarmUp;

/// Maps each hosted agent to its impedance, its latency drift in ppm, and whether it is frozen.
pub(super) type HostedMeasurements = BTreeMap<AgentId, (Impedance, u32, bool)>;

pub(super) struct Shared {
    pub(super) clock: ArrivalClock,
    pub(super) harness: Harness,
    pub(super) metrics: Metrics,
    pub(super) changed: watch::Sender<u64>,
    pub(super) programs: OnceLock<Arc<dyn Programs>>,
    /// The latest rules set through the handle. The arrival thread reads them periodically and
    /// after `ArrivalHandle::nudge`.
    rules: ArcSwap<Rules>,
    freezes: ArcSwap<FreezeView>,
    pub(super) quarantined: ArcSwap<BTreeSet<AgentId>>,
    suspicions: Mutex<Outbox>,
    stopped: AtomicBool,
    pub(super) reports: Mutex<Reports>,
    upcoming: Mutex<Upcoming>,
    participation: Mutex<ParticipationLog>,
    warm: Mutex<WarmUp>,
    measured: Mutex<(Hash, HostedMeasurements)>,
    outcomes: Mutex<BTreeMap<AgentId, Outcomes>>,
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

impl Shared {
    pub(super) fn new(
        clock: ArrivalClock,
        rules: Rules,
        harness: Harness,
        metrics: Metrics,
    ) -> Self {
        Self {
            clock,
            harness,
            metrics,
            changed: watch::Sender::new(0),
            programs: OnceLock::new(),
            rules: ArcSwap::from_pointee(rules),
            freezes: ArcSwap::default(),
            quarantined: ArcSwap::default(),
            suspicions: Mutex::default(),
            stopped: AtomicBool::new(false),
            reports: Mutex::default(),
            upcoming: Mutex::default(),
            participation: Mutex::default(),
            warm: Mutex::default(),
            measured: Mutex::new((Hash::ZERO, BTreeMap::new())),
            outcomes: Mutex::default(),
            counts: Mutex::default(),
        }
    }

    pub(super) fn rules(&self) -> Arc<Rules> {
        self.rules.load_full()
    }

    /// Stores the rules. Returns `true` if they changed.
    pub(super) fn set_rules(&self, rules: Rules) -> bool {
        let is_new = **self.rules.load() != rules;
        if is_new {
            self.rules.store(Arc::new(rules));
        }
        is_new
    }

    pub(super) fn freezes(&self) -> Arc<FreezeView> {
        self.freezes.load_full()
    }

    pub(super) fn set_freezes(&self, view: FreezeView) {
        self.freezes.store(Arc::new(view));
    }

    pub(super) fn suspect(&self, suspicion: Suspicion) {
        if !self.outbox().push(suspicion) {
            self.metrics.count_drops("conflict-outbox", 1);
        }
    }

    pub(super) fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.suspicions.lock()
    }

    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Increments the counter `name` for a dropped or refused item.
    pub(super) fn count(&self, name: &'static str) {
        self.metrics.count_refusal(name);
        let mut counts = self.counts.lock();
        let slot = counts.entry(name).or_default();
        *slot = slot.saturating_add(1);
    }

    /// Sums the state machines' fault counters by kind and publishes them as metrics.
    pub(super) fn set_faults(&self, faults: impl Iterator<Item = (&'static str, u64)>) {
        let mut sums: BTreeMap<&'static str, u64> = BTreeMap::new();
        for (kind, number) in faults {
            let sum = sums.entry(kind).or_default();
            *sum = sum.saturating_add(number);
        }
        for (kind, sum) in sums {
            self.metrics.set_faults(kind, sum);
        }
    }

    pub(super) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.counts.lock().clone()
    }

    pub(super) fn set_warm(&self, warm: WarmUp) {
        *self.warm.lock() = warm;
    }

    pub(super) fn warm(&self) -> WarmUp {
        *self.warm.lock()
    }

    pub(super) fn set_measured(&self, context: Hash, agents: HostedMeasurements) {
        self.outcomes
            .lock()
            .retain(|agent, _| agents.contains_key(agent));
        *self.measured.lock() = (context, agents);
    }

    pub(super) fn note_outcome(&self, agent: AgentId, is_success: bool) {
        self.outcomes
            .lock()
            .entry(agent)
            .or_default()
            .push(monotonic_us(), is_success);
    }

    pub(super) fn reliability_ppm(&self, agent: AgentId) -> Option<u32> {
        self.outcomes
            .lock()
            .get(&agent)?
            .reliability_ppm(monotonic_us())
    }

    pub(super) fn measured(&self) -> (Hash, HostedMeasurements) {
        self.measured.lock().clone()
    }

    /// Returns whether there is room for another report. An expired report counts as free space.
    pub(super) fn has_capacity(&self, now: TimeUs) -> bool {
        self.reports.lock().has_capacity(now)
    }

    pub(super) fn open_report(&self, event: EventId, entry: ReportEntry, now: TimeUs) {
        self.expect(event, entry.target, now);
        self.reports.lock().open(event, entry, now);
        self.bump();
    }

    pub(super) fn has_report(&self, event: EventId) -> bool {
        self.reports.lock().get(event).is_some()
    }

    pub(super) fn update_report(
        &self,
        event: EventId,
        update: impl FnOnce(&mut ReportEntry),
    ) -> bool {
        let is_updated = self.reports.lock().get_mut(event).map(update).is_some();
        let is_cancelled_switch = self
            .reports
            .lock()
            .get(event)
            .is_some_and(|entry| entry.cancelled && entry.switches_context);
        if let Some(programs) = self.programs.get()
            && is_cancelled_switch
        {
            programs.cancel_context(event);
        }
        self.bump();
        is_updated
    }

    pub(super) fn report(&self, event: EventId) -> Option<EventReport> {
        let now = self.clock.now().mesh;
        self.reports
            .lock()
            .get(event)
            .map(|entry| entry.report(event, now))
    }

    /// Adds an event's first summary to the metrics.
    pub(super) fn count_summary(&self, event: EventId) {
        let Some(report) = self.report(event) else {
            return;
        };
        self.metrics.count_conflicts(report.conflict);
        if report.is_ended_action() {
            self.metrics.actions.selected.inc_by(report.selected);
            self.metrics.actions.within_10ms.inc_by(report.on_time);
            self.metrics
                .actions
                .within_50ms
                .inc_by(report.estimated_within_50ms);
        }
    }

    /// Returns up to `limit` matching reports of events started on this node, newest first.
    pub(super) fn newest_reports(
        &self,
        limit: usize,
        matches: impl Fn(&EventReport) -> bool,
    ) -> Vec<EventReport> {
        let now = self.clock.now().mesh;
        self.reports
            .lock()
            .newest(REPORTS_MAX)
            .map(|(event, entry)| entry.report(event, now))
            .filter(matches)
            .take(limit)
            .collect()
    }

    /// Records the target time of an event that involves this node.
    pub(super) fn expect(&self, event: EventId, target: TimeUs, now: TimeUs) {
        self.upcoming.lock().expect(event, target, now);
    }

    /// Removes a cancelled event from the upcoming events and the participation records.
    pub(super) fn forget(&self, event: EventId) {
        self.upcoming.lock().forget(event);
        self.participation().forget(event);
    }

    pub(super) fn participation(&self) -> MutexGuard<'_, ParticipationLog> {
        self.participation.lock()
    }

    pub(super) fn targets_after(&self, since: TimeUs) -> Vec<TimeUs> {
        self.upcoming.lock().after(since)
    }

    pub(super) fn agents(
        &self,
        event: EventId,
        after: Option<AgentId>,
        limit: usize,
    ) -> Option<EventAgentsPage> {
        self.reports.lock().get(event)?.page(after, limit)
    }

    fn bump(&self) {
        self.changed
            .send_modify(|version| *version = version.wrapping_add(1));
    }
}
