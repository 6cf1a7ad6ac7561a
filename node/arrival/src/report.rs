//! Reports of the events that this node orchestrates.

mod agents;
mod saved;
#[cfg(test)]
mod tests;

use hashlink::LinkedHashMap;
use mesh30k_api::events::{
    EventAgentRow, EventAgentsPage, EventClassRow, EventReport, PredictionCounts, ReleaseErrorRow,
};
use mesh30k_arrival_core::event::{
    AggregatedAck, CLASSES, Event, EventId, Milestone, Strategy, Tally,
};
use mesh30k_arrival_core::quorum::{QuorumDecision, QuorumRates, TrinaryCounts, decide};
use mesh30k_ledger::features::topology::AgentRecord;
use mesh30k_ledger::types::{AgentClass, AgentId, Capabilities};
use mesh30k_types::time::TimeUs;
use serde::{Deserialize, Serialize};
use tracing::debug;

use self::agents::Counts;
pub use self::saved::SavedReports;
use super::directory::Directory;

/// Maximum number of reports kept. Reports of unexpired events are never evicted.
pub(super) const REPORTS_MAX: usize = 256;
/// Number of agent rows kept for events that have ended, about 15 MB. Older reports keep only their
/// counts.
const ROWS_MAX: usize = 100_000;

/// The kind of message that the report's current counts come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Basis {
    Nothing,
    /// A progress report that decides the quorum.
    Progress,
    Summary,
    Correction,
}

/// The state of one event that this node orchestrates. Its JSON is a stored format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ReportEntry {
    /// Increases with each change, so that only changed reports are saved.
    #[serde(skip)]
    revision: u64,
    dispatched: TimeUs,
    ready_after_us: Option<u64>,
    acted_after_us: Option<u64>,
    pub(super) target: TimeUs,
    pub(super) answers: Vec<(String, u64)>,
    pub(super) cancelled: bool,
    /// The number of ready agents, if it was below the minimum.
    pub(super) prepared_at_cancel: Option<u32>,
    /// A restored event has expired, because the node accepts no more answers to it.
    #[serde(skip)]
    expires: TimeUs,
    at_once: bool,
    is_action: bool,
    lists_agents: bool,
    pub(super) switches_context: bool,
    minimum: u32,
    emulated: u64,
    basis: Basis,
    /// The outcomes are moved to `rows`.
    tally: Tally,
    counts: Counts,
    /// Sorted by id. Empty for a question, and `None` once they are evicted.
    rows: Option<Vec<EventAgentRow>>,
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
        self.evict_rows();
        self.entries.insert(event, entry);
    }

    /// Adds the reports from before a restart, oldest first.
    fn restore(&mut self, entries: Vec<(EventId, ReportEntry)>) {
        let surplus = entries.len().saturating_sub(REPORTS_MAX);
        self.entries.extend(entries.into_iter().skip(surplus));
    }

    /// Returns the reports that have a summary.
    fn ended(&self) -> impl Iterator<Item = (EventId, &ReportEntry)> {
        self.newest(REPORTS_MAX)
            .filter(|(_, entry)| entry.has_summary())
    }

    /// Drops the rows of the oldest ended events. The limit on concurrent events bounds the others.
    fn evict_rows(&mut self) {
        let mut newer_rows = 0_usize;
        for entry in self
            .entries
            .values_mut()
            .rev()
            .filter(|entry| entry.is_action && entry.has_summary())
        {
            if newer_rows >= ROWS_MAX && entry.rows.take().is_some() {
                entry.revision += 1;
            }
            newer_rows = newer_rows.saturating_add(entry.rows.as_ref().map_or(0, Vec::len));
        }
    }

    pub(super) fn get(&self, event: EventId) -> Option<&ReportEntry> {
        self.entries.get(&event)
    }

    pub(super) fn get_mut(&mut self, event: EventId) -> Option<&mut ReportEntry> {
        let entry = self.entries.get_mut(&event)?;
        entry.revision += 1;
        Some(entry)
    }

    /// Returns up to `limit` reports, most recently started first.
    pub(super) fn newest(&self, limit: usize) -> impl Iterator<Item = (EventId, &ReportEntry)> {
        self.entries
            .iter()
            .rev()
            .take(limit)
            .map(|(event, entry)| (*event, entry))
    }

    fn oldest_expired(&self, now: TimeUs) -> Option<EventId> {
        self.entries
            .iter()
            .find(|(_, entry)| entry.expires <= now)
            .map(|(event, _)| *event)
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

/// Returns whether an agent is emulated: it takes part in actions without a program.
pub const fn is_emulated(agent: &AgentRecord) -> bool {
    agent.capabilities.contains(Capabilities::ACTUATE)
        && !agent.capabilities.contains(Capabilities::ATTACHED)
}

impl ReportEntry {
    /// Opens the report of an event. `selected` must be in ascending order of id.
    pub(super) fn new<'a>(
        event: &Event,
        dispatched: TimeUs,
        enrolled: &[u32; 6],
        selected: impl Iterator<Item = &'a AgentRecord>,
    ) -> Self {
        let mut emulated = 0;
        let mut rows = Vec::new();
        for agent in selected {
            emulated += u64::from(is_emulated(agent));
            if event.is_action() {
                rows.push(agents::selected(agent));
            }
        }

        let tally = Tally::all_transit(enrolled);
        Self {
            revision: 0,
            dispatched,
            ready_after_us: None,
            acted_after_us: None,
            target: event.target,
            answers: Vec::new(),
            cancelled: false,
            prepared_at_cancel: None,
            expires: event.expires(),
            at_once: event.strategy == Strategy::AtOnce,
            is_action: event.is_action(),
            lists_agents: !event.agents.is_empty(),
            switches_context: event.context.is_some(),
            minimum: event.minimum,
            emulated,
            basis: Basis::Nothing,
            counts: Counts::of_tally(&tally),
            tally,
            rows: Some(rows),
        }
    }

    pub(super) fn has_summary(&self) -> bool {
        self.basis >= Basis::Summary
    }

    /// Records that the node learned of a milestone at `now`.
    pub(super) fn reach(&mut self, milestone: Milestone, now: TimeUs) {
        let after_us = u64::try_from(now.since_us(self.dispatched)).unwrap_or(0);
        debug!(?milestone, after_us, "95 % of the agents reached a stage");
        match milestone {
            Milestone::Ready => self.ready_after_us = Some(after_us),
            Milestone::Acted => self.acted_after_us = Some(after_us),
        }
    }

    /// Adds a row for each of the `involved` agents that has none. Unless an action lists its
    /// agents, a cluster lead may enrol an agent that attached after the start.
    pub(super) fn add_latecomers<'a>(&mut self, involved: impl Iterator<Item = &'a AgentRecord>) {
        let is_open_to_all = self.is_action && !self.lists_agents;
        if !is_open_to_all {
            return;
        }
        let Some(rows) = &mut self.rows else { return };
        for agent in involved {
            if let Err(index) = rows.binary_search_by_key(&agent.id, |row| row.agent) {
                rows.insert(index, agents::selected(agent));
                self.emulated += u64::from(is_emulated(agent));
            }
        }
    }

    /// Stores a summary, or a provisional progress report.
    pub(super) fn record(&mut self, mut aggregate: AggregatedAck, is_provisional: bool) {
        let Some(rows) = &mut self.rows else { return };
        let outcomes = std::mem::take(&mut aggregate.tally.outcomes);
        self.counts = if self.is_action && !is_provisional {
            agents::apply(rows, outcomes);
            Counts::of_rows(rows)
        } else {
            Counts::of_tally(&aggregate.tally)
        };
        self.basis = match (is_provisional, aggregate.is_correction()) {
            (true, _) => Basis::Progress,
            (false, false) => Basis::Summary,
            (false, true) => Basis::Correction,
        };
        self.tally = aggregate.tally;
    }

    pub(super) fn name_agents(&mut self, directory: &Directory) {
        for row in self
            .rows
            .iter_mut()
            .flatten()
            .chain(&mut self.counts.misses)
        {
            row.name = directory.name_of(row.agent);
            row.member = directory.members.get(&row.host).cloned();
        }
    }

    pub(super) fn page(&self, after: Option<AgentId>, limit: usize) -> Option<EventAgentsPage> {
        let rows = self.rows.as_ref()?;
        let rest = rows.get(rows.partition_point(|row| Some(row.agent) <= after)..)?;
        let agents: Vec<_> = rest.iter().take(limit).cloned().collect();
        let next = if rest.len() > limit {
            agents.last().map(|row| row.agent)
        } else {
            None
        };
        Some(EventAgentsPage { agents, next })
    }

    fn state(&self, now: TimeUs) -> &'static str {
        match self.basis {
            _ if self.cancelled => "cancelled",
            Basis::Summary | Basis::Correction => "complete",
            Basis::Progress => "decided",
            Basis::Nothing if now < self.target => "planned",
            Basis::Nothing => "running",
        }
    }

    /// Decides the quorum. An agent that failed after its start does not count towards it.
    fn quorum(&self, now: TimeUs) -> &'static str {
        let Counts {
            selected,
            acted,
            failed,
            conflict,
            ..
        } = self.counts;
        let ready = acted.saturating_sub(failed);
        let transit = selected.saturating_sub(ready).saturating_sub(conflict);

        // Agents in TRANSIT may still answer until the event expires.
        let remaining_us = self.expires.since_us(now).max(0);
        match decide(
            &TrinaryCounts {
                ready,
                conflict,
                transit,
            },
            &QuorumRates::default(),
            remaining_us,
        ) {
            Ok(QuorumDecision::Proceed { .. }) => "PROCEED",
            Ok(QuorumDecision::ResolveConflicts) => "RESOLVE_CONFLICTS",
            Ok(QuorumDecision::Wait { wait_us }) if wait_us > 0 && self.tally.awaited() > 0 => {
                "WAIT"
            }
            Ok(QuorumDecision::Wait { .. } | QuorumDecision::Retry) | Err(_) => "RETRY",
        }
    }

    fn class_row(&self, class: AgentClass) -> EventClassRow {
        let counts = self.tally.class(class);
        EventClassRow {
            class,
            enrolled: u64::from(counts.enrolled),
            ready: u64::from(counts.released),
            late: if self.at_once {
                0
            } else {
                u64::from(counts.late)
            },
            conflict: u64::from(counts.conflict),
            transit: u64::from(counts.transit),
        }
    }

    /// Builds the report as of `now`. Counts cover all agents selected at dispatch.
    pub(super) fn report(&self, event: EventId, now: TimeUs) -> EventReport {
        let Self { tally, counts, .. } = self;
        EventReport {
            event,
            state: self.state(now).to_owned(),
            at_us: self.target.0,
            lead_us: self.target.since_us(self.dispatched),
            ready_after_us: self.ready_after_us,
            acted_after_us: self.acted_after_us,
            at_once: self.at_once,
            is_action: self.is_action,
            switches_context: self.switches_context,
            has_summary: self.has_summary(),
            minimum: self.minimum.into(),
            prepared_at_cancel: self.prepared_at_cancel.map(u64::from),
            selected: counts.selected,
            emulated: self.emulated,
            received: counts.received,
            prepared: counts.prepared,
            acted: counts.acted,
            on_time: counts.on_time,
            late: if self.is_action {
                counts.acted.saturating_sub(counts.on_time)
            } else {
                0
            },
            failed: counts.failed,
            no_answer: counts.no_answer,
            clock_bound_us: tally.clock_bound_us,
            misses: counts.misses.clone(),
            transit: counts
                .selected
                .saturating_sub(counts.acted)
                .saturating_sub(counts.conflict),
            conflict: counts.conflict,
            unattended: u64::from(tally.unattended),
            conflicts: tally.conflicts.clone(),
            armed_by_target: u64::from(tally.sum(|c| c.armed_by_target)),
            estimated_within_5ms: tally.errors.within(5_000),
            estimated_within_50ms: tally.errors.within(50_000),
            quorum: self.quorum(now).to_owned(),
            corrected: self.basis == Basis::Correction,
            hedged: u64::from(tally.hedged),
            duplicates: u64::from(tally.duplicates),
            predictions: PredictionCounts {
                measured: u64::from(tally.timed),
                arrival_within_50ms: u64::from(tally.predicted),
                work_within_50ms: u64::from(tally.work_predicted),
            },
            errors: tally.errors.ranges().map(error_row).collect(),
            answers: self.answers.clone(),
            classes: CLASSES
                .into_iter()
                .map(|class| self.class_row(class))
                .filter(|row| row.enrolled > 0)
                .collect(),
        }
    }
}

fn error_row((from_us, to_us, count): (Option<i64>, Option<i64>, u32)) -> ReleaseErrorRow {
    ReleaseErrorRow {
        from_us,
        to_us,
        count: u64::from(count),
    }
}
