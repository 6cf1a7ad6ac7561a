//! The reporting schedule of one subtree in one event. Cluster leads, coordinators and the
//! orchestrator share it.
//!
//! Progress reports come first. The summary follows when no agent is awaited, or at the deadline.
//! Later answers cause corrections: rate-limited ones for an action, and a single one at the end
//! for any other event.

use mesh30k_ledger::types::Scope;
use mesh30k_types::time::MeshTimeUs;

use super::aggregate::{AggregatedAck, Tally};
use super::id::EventId;
use super::message::{Prepare, UpMessage};
use super::milestone::Milestone;
use super::progress::ProgressLimiter;
use crate::quorum::TrinaryCounts;

/// Minimum time between two reports of readiness.
const READINESS_INTERVAL_US: i64 = 50_000;
/// The longer interval that applies while fewer than `MOSTLY_READY_PERCENT` of the agents are ready.
/// Such counts rarely complete a milestone.
const EARLY_READINESS_INTERVAL_US: i64 = 200_000;
const MOSTLY_READY_PERCENT: u64 = 80;
/// Minimum time between a summary and a correction, except for the last one.
const CORRECTION_INTERVAL_US: i64 = 250_000;
/// Maximum time that each level reserves for its last correction to reach the level above.
const MAX_END_MARGIN_US: i64 = 2_000_000;

/// The status of an event in one subtree. This is much cheaper to compute than a [`Tally`].
#[derive(Clone, Copy, Debug)]
pub(super) struct RunStatus {
    pub(super) counts: TrinaryCounts,
    /// See [`Tally::ready`].
    pub(super) ready: u32,
    /// Whether the parent retransmits the event, and therefore needs a confirmation.
    pub(super) must_confirm: bool,
    /// Whether the summary has nothing left to wait for.
    pub(super) is_complete: bool,
    /// Whether no further answer can come.
    pub(super) is_closed: bool,
}

/// A report that is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DueReport {
    Progress,
    Summary { revision: u32 },
}

/// What has changed since the last report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Nothing,
    Minor,
    Major,
}

#[derive(Debug)]
pub(super) struct ReportSchedule {
    event: EventId,
    from: Scope,
    prepare_delay_us: i64,
    target: MeshTimeUs,
    deadline: MeshTimeUs,
    ends: MeshTimeUs,
    is_action: bool,
    has_minimum: bool,
    progress: ProgressLimiter,
    summaries: u32,
    change: Change,
    last_sent: MeshTimeUs,
    /// The numbers of enrolled and of ready agents in the last report.
    sent_enrolled: u64,
    sent_ready: u32,
}

impl ReportSchedule {
    /// Creates the schedule of subtree `from`. `target` is the target time on this node's clock.
    pub(super) fn new(from: Scope, prepare: &Prepare, target: MeshTimeUs, now: MeshTimeUs) -> Self {
        let event = &prepare.event.event;
        Self {
            event: event.id,
            from,
            prepare_delay_us: now.since_us(prepare.sent_at),
            target,
            deadline: prepare.deadline,
            ends: run_end(from, event.target, event.expires()).max(prepare.deadline),
            is_action: event.is_action(),
            has_minimum: event.minimum > 0,
            progress: ProgressLimiter::new(target, prepare.deadline),
            summaries: 0,
            change: Change::Nothing,
            last_sent: now,
            sent_enrolled: 0,
            sent_ready: 0,
        }
    }

    pub(super) const fn note_change(&mut self) {
        self.change = Change::Major;
    }

    /// Notes a change that can wait for the next correction, or for the end of the event.
    pub(super) fn note_minor_change(&mut self) {
        self.change = self.change.max(Change::Minor);
    }

    pub(super) const fn has_summary(&self) -> bool {
        self.summaries > 0
    }

    /// Returns whether the subtree can forget the event, after sending the report that is due.
    pub(super) fn is_over(&self, now: MeshTimeUs, status: &RunStatus) -> bool {
        status.is_closed || now >= self.ends
    }

    /// Returns when a report or the end is due, unless the status changes first.
    pub(super) fn next_wakeup(&self, status: &RunStatus) -> MeshTimeUs {
        if self.has_summary() {
            return self
                .correction_due()
                .map_or(self.ends, |due| due.min(self.ends));
        }
        let progress = self
            .progress
            .due(&status.counts)
            .into_iter()
            .chain(self.readiness_due(status));
        progress.fold(self.deadline, Ord::min)
    }

    /// Returns the report to send now, if any, and records it as sent.
    pub(super) fn take_if_due(&mut self, now: MeshTimeUs, status: &RunStatus) -> Option<DueReport> {
        let is_due = |due: Option<MeshTimeUs>| due.is_some_and(|due| due <= now);

        // The first summary goes out when all agents have answered, or at the deadline. Later ones
        // are corrections, and need a change.
        let is_summary_due = if self.has_summary() {
            self.change != Change::Nothing
                && (self.is_over(now, status) || is_due(self.correction_due()))
        } else {
            status.is_complete || status.is_closed || now >= self.deadline
        };

        let report = if is_summary_due {
            let revision = self.summaries;
            self.summaries = revision.saturating_add(1);
            DueReport::Summary { revision }
        } else if !self.has_summary()
            && (self.progress.take_if_due(now, status.counts) || is_due(self.readiness_due(status)))
        {
            DueReport::Progress
        } else {
            return None;
        };

        self.change = Change::Nothing;
        self.last_sent = now;
        self.sent_enrolled = status.counts.enrolled();
        self.sent_ready = status.ready;
        Some(report)
    }

    /// Builds the message for a report.
    pub(super) fn message(
        &self,
        now: MeshTimeUs,
        report: DueReport,
        is_final: bool,
        tally: Tally,
    ) -> UpMessage {
        let Self {
            event,
            from,
            prepare_delay_us,
            ..
        } = *self;
        let counts = AggregatedAck {
            event,
            from,
            revision: 0,
            is_final: false,
            sent_at: now,
            prepare_delay_us,
            tally,
        };
        match report {
            DueReport::Progress => UpMessage::Progress(Box::new(counts)),
            DueReport::Summary { revision } => UpMessage::Aggregate(Box::new(AggregatedAck {
                revision,
                is_final,
                ..counts
            })),
        }
    }

    fn correction_due(&self) -> Option<MeshTimeUs> {
        (self.is_action && self.change == Change::Major)
            .then(|| self.last_sent.plus_us(CORRECTION_INTERVAL_US))
    }

    fn readiness_due(&self, status: &RunStatus) -> Option<MeshTimeUs> {
        if self.from == Scope::Global {
            return None;
        }
        let dues = [self.confirmation_due(status), self.milestone_due(status)];
        dues.into_iter().flatten().min()
    }

    /// Returns when to report more ready agents, so that the sender learns when 95 % are ready.
    /// This continues after the target time, because a report may still be on its way up then.
    fn milestone_due(&self, status: &RunStatus) -> Option<MeshTimeUs> {
        let ready = u64::from(status.ready);
        // Once the ready agents have started, the progress limiter reports them.
        let is_news = status.ready > self.sent_ready && ready > status.counts.ready;
        if !self.is_action || !is_news {
            return None;
        }

        let enrolled = status.counts.enrolled();
        let was_reached = Milestone::is_reached_by(self.sent_ready.into(), enrolled);
        let interval_us = if Milestone::is_reached_by(ready, enrolled) && !was_reached {
            0
        } else if ready.saturating_mul(100) >= enrolled.saturating_mul(MOSTLY_READY_PERCENT) {
            READINESS_INTERVAL_US
        } else {
            EARLY_READINESS_INTERVAL_US
        };
        Some(self.last_sent.plus_us(interval_us))
    }

    /// Returns when to send what the parent needs before the target time: the confirmation of the
    /// event, and the count for its minimum.
    fn confirmation_due(&self, status: &RunStatus) -> Option<MeshTimeUs> {
        let is_unconfirmed = status.must_confirm && status.counts.enrolled() != self.sent_enrolled;
        let is_outdated = self.has_minimum && status.ready != self.sent_ready;
        let due = self.last_sent.plus_us(READINESS_INTERVAL_US);
        ((is_unconfirmed || is_outdated) && due < self.target).then_some(due)
    }
}

/// Returns the time at which a tree level stops waiting for late answers. Lower levels stop earlier
/// so that their corrected summaries still reach the level above in time.
fn run_end(scope: Scope, target: MeshTimeUs, expires: MeshTimeUs) -> MeshTimeUs {
    let levels_above = match scope {
        Scope::Global => 0,
        Scope::Sector(_) => 1,
        Scope::Cluster(_) | Scope::Agent(_) => 2,
    };
    let margin_us = (expires.since_us(target) / 5).clamp(0, MAX_END_MARGIN_US);
    expires.minus_us(margin_us.saturating_mul(levels_above))
}
