//! What the arrival thread and the rest of the node leave for each other to read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use arc_swap::ArcSwap;
use mesh30k_core::conflict::{Outbox, Suspicion};
use mesh30k_core::event::{EventId, GatherError, GatherRequest};
use mesh30k_core::registry::{Impedance, Outcomes, reliability_ppm};
use mesh30k_core::time::TimeUs;
use mesh30k_ledger::types::{AgentId, Hash};
use mesh30k_runtime::clock::monotonic_us;
use mesh30k_runtime::telemetry::Metrics;
use tokio::sync::watch;

use super::attendance::Attendances;
use super::harness::Harness;
use super::programs::Programs;
use super::report::{ReportEntry, Reports};
use super::upcoming::Upcoming;
use super::view::{ArrivalClock, Rules};
use super::warm_up::WarmUp;
use mesh30k_api::events::{EventReport, GatherAnswer};
use mesh30k_core::freeze::FreezeView;

/// Delays of hosted agents, their drift in ppm, and whether each is frozen.
pub(super) type HostedFigures = BTreeMap<AgentId, (Impedance, u32, bool)>;

pub(super) struct Shared {
    pub(super) clock: ArrivalClock,
    pub(super) harness: Harness,
    pub(super) metrics: Metrics,
    pub(super) changed: watch::Sender<u64>,
    pub(super) programs: OnceLock<Arc<dyn Programs>>,
    /// What was last said from outside; the thread looks at it when nudged, and by itself.
    rules: ArcSwap<Rules>,
    freezes: ArcSwap<FreezeView>,
    pub(super) quarantined: ArcSwap<BTreeSet<AgentId>>,
    suspicions: Mutex<Outbox>,
    stopped: AtomicBool,
    reports: Mutex<Reports>,
    upcoming: Mutex<Upcoming>,
    attendances: Mutex<Attendances>,
    warm: Mutex<WarmUp>,
    measured: Mutex<(Hash, HostedFigures)>,
    outcomes: Mutex<BTreeMap<AgentId, Outcomes>>,
    counts: Mutex<BTreeMap<&'static str, u64>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shared {
    pub(super) fn new(clock: ArrivalClock, rules: Rules, harness: Harness, metrics: Metrics) -> Self {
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
            attendances: Mutex::default(),
            warm: Mutex::default(),
            measured: Mutex::new((Hash::ZERO, BTreeMap::new())),
            outcomes: Mutex::default(),
            counts: Mutex::default(),
        }
    }

    pub(super) fn rules(&self) -> Arc<Rules> {
        self.rules.load_full()
    }

    /// True when they are news.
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
        lock(&self.suspicions)
    }

    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    /// Counts something dropped or refused, by a constant name.
    pub(super) fn count(&self, name: &'static str) {
        self.metrics.count_refusal(name);
        let mut counts = lock(&self.counts);
        let slot = counts.entry(name).or_default();
        *slot = slot.saturating_add(1);
    }

    /// Leaves how often the machines of this node refused or noticed something, summed up by kind.
    pub(super) fn set_faults(&self, faults: impl Iterator<Item = (&'static str, u64)>) {
        let mut sums: BTreeMap<&'static str, u64> = BTreeMap::new();
        for (kind, number) in faults {
            let sum = sums.entry(kind).or_default();
            *sum = sum.saturating_add(number);
        }
        sums.into_iter().for_each(|(kind, sum)| self.metrics.set_faults(kind, sum));
    }

    pub(super) fn counts(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.counts).clone()
    }

    pub(super) fn set_warm(&self, warm: WarmUp) {
        *lock(&self.warm) = warm;
    }

    pub(super) fn warm(&self) -> WarmUp {
        *lock(&self.warm)
    }

    pub(super) fn set_measured(&self, context: Hash, agents: HostedFigures) {
        lock(&self.outcomes).retain(|agent, _| agents.contains_key(agent));
        *lock(&self.measured) = (context, agents);
    }

    pub(super) fn note_outcome(&self, agent: AgentId, is_success: bool) {
        lock(&self.outcomes).entry(agent).or_default().push(monotonic_us(), is_success);
    }

    pub(super) fn reliability_ppm(&self, agent: AgentId) -> u32 {
        lock(&self.outcomes)
            .get(&agent)
            .map_or_else(|| reliability_ppm(0, 0), |past| past.reliability_ppm(monotonic_us()))
    }

    pub(super) fn measured(&self) -> (Hash, HostedFigures) {
        lock(&self.measured).clone()
    }

    /// Whether one more report can be kept: there is a place, or an event whose time is over gives up its own.
    pub(super) fn has_room(&self, now: TimeUs) -> bool {
        lock(&self.reports).has_room(now)
    }

    pub(super) fn open_report(&self, event: EventId, entry: ReportEntry, now: TimeUs) {
        self.expect(event, entry.target, now);
        lock(&self.reports).open(event, entry, now);
        self.bump();
    }

    pub(super) fn has_report(&self, event: EventId) -> bool {
        lock(&self.reports).get(event).is_some()
    }

    pub(super) fn update_report(&self, event: EventId, update: impl FnOnce(&mut ReportEntry)) -> bool {
        let known = lock(&self.reports).get_mut(event).map(update).is_some();
        self.bump();
        known
    }

    pub(super) fn report(&self, event: EventId) -> Option<EventReport> {
        let entry = lock(&self.reports).get(event).cloned()?;
        Some(entry.report(event, self.clock.now().mesh))
    }

    /// The last events started here, the newest first.
    pub(super) fn newest_reports(&self, limit: usize) -> Vec<EventReport> {
        let newest: Vec<(EventId, ReportEntry)> =
            lock(&self.reports).newest(limit).map(|(event, entry)| (event, entry.clone())).collect();
        let now = self.clock.now().mesh;
        newest.iter().map(|(event, entry)| entry.report(*event, now)).collect()
    }

    /// An event that this node has a part in will happen at `target`.
    pub(super) fn expect(&self, event: EventId, target: TimeUs, now: TimeUs) {
        lock(&self.upcoming).expect(event, target, now);
    }

    /// It was called off.
    pub(super) fn forget(&self, event: EventId) {
        lock(&self.upcoming).forget(event);
        self.attendances().forget(event);
    }

    pub(super) fn attendances(&self) -> MutexGuard<'_, Attendances> {
        lock(&self.attendances)
    }

    pub(super) fn targets_after(&self, since: TimeUs) -> Vec<TimeUs> {
        lock(&self.upcoming).after(since)
    }

    /// Judges what was heard of an event so far; none when it was not started here.
    pub(super) fn gather(&self, event: EventId, request: &GatherRequest) -> Option<Result<GatherAnswer, GatherError>> {
        let entry = lock(&self.reports).get(event).cloned()?;
        Some(entry.gather(event, request, self.clock.now().mesh))
    }

    fn bump(&self) {
        self.changed.send_modify(|version| *version = version.wrapping_add(1));
    }
}
