//! Heartbeat generation at a host.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{AgentId, NodeId};
use mesh30k_types::time::MeshTimeUs;
use mesh30k_types::wire::Hlc;

use super::change::{is_change, is_jump};
use super::{AgentReport, BatchError, BatchKind, EARLY_US, HostBatch, MAX_REPORTS, Pace};
use crate::token_bucket::TokenBucket;

/// Regular heartbeat interval (5 s).
pub const HEARTBEAT_INTERVAL_US: i64 = 5_000_000;
/// Minimum heartbeat interval. A host reports early when an agent's state or delay changes abruptly.
/// A change of load does not trigger an early heartbeat, because it is too frequent.
pub const MIN_HEARTBEAT_GAP_US: i64 = 250_000;
/// Rate limit on early heartbeats: a burst of three, and then one per second.
const EARLY_EVERY_US: i64 = 1_000_000;
const EARLY_BURST: i64 = 3;
/// Number of batches between a committed full batch and the next full batch. This gives about one
/// full batch per minute.
pub const FULL_EVERY: u32 = 12;
/// How far a sequence number may be above the time in milliseconds. It exceeds any clock error.
const SEQUENCE_AHEAD_MAX: u64 = 1 << 48;
/// Maximum number of uncommitted batches to track.
const MAX_IN_FLIGHT: usize = 16;

/// Schedules and builds a host's heartbeats: first a full batch, then deltas against the last batch
/// known to be committed.
#[derive(Clone, Debug)]
pub struct HeartbeatSender {
    host: NodeId,
    sequence: u64,
    current: BTreeMap<AgentId, AgentReport>,
    /// Maps each agent to its committed report as of batch `base`. `base` is 0 if the committed
    /// state is unknown.
    committed: BTreeMap<AgentId, AgentReport>,
    base: u64,
    in_flight: BTreeMap<u64, HostBatch>,
    /// Maps each agent reported after `base` to its latest unconfirmed batch. That batch may have
    /// been committed, so the Raft group's state may differ from `committed`.
    unsettled: BTreeMap<AgentId, u64>,
    since_full: u32,
    wants_full: bool,
    jumped: bool,
    early: TokenBucket,
    last_sent: Option<MeshTimeUs>,
    pace: Pace,
}

/// Returns whether a host may continue from a sequence number that another node reports.
///
/// A huge number would exhaust the host's sequence numbers. The limit rises with the clock, which
/// is faster than a host uses numbers. A host that was pushed to the limit therefore still accepts
/// its own later numbers, even after a restart.
pub fn is_plausible_sequence(sequence: u64, now: MeshTimeUs) -> bool {
    sequence <= now.to_ms().0.saturating_add(SEQUENCE_AHEAD_MAX)
}

impl HeartbeatSender {
    /// Creates a sender. Its sequence numbers start after `last_sequence`.
    ///
    /// Sequence numbers must increase across restarts. Pass the Unix time in milliseconds, which
    /// grows faster than the number of batches.
    pub const fn new(host: NodeId, last_sequence: u64) -> Self {
        Self {
            host,
            sequence: last_sequence,
            current: BTreeMap::new(),
            committed: BTreeMap::new(),
            base: 0,
            in_flight: BTreeMap::new(),
            unsettled: BTreeMap::new(),
            since_full: 0,
            wants_full: false,
            jumped: false,
            early: TokenBucket::new(EARLY_EVERY_US, EARLY_BURST),
            last_sent: None,
            pace: Pace::Prompt,
        }
    }

    /// Sets which changes of a network delay are reported before the next full batch.
    pub const fn set_pace(&mut self, pace: Pace) {
        self.pace = pace;
    }

    /// Records the current status of one of the host's agents.
    ///
    /// # Errors
    /// Returns [`BatchError::OutOfRange`] for an invalid value, or [`BatchError::TooMany`] if the
    /// host has too many agents.
    pub fn observe(&mut self, report: AgentReport) -> Result<(), BatchError> {
        report.check()?;
        let last = self.last_reported(report.agent);
        self.jumped |= last.is_none_or(|last| is_jump(last, &report, self.pace));
        if self.current.len() >= MAX_REPORTS && !self.current.contains_key(&report.agent) {
            let count = self.current.len().saturating_add(1);
            let limit = MAX_REPORTS;
            return Err(BatchError::TooMany {
                host: self.host,
                sequence: self.sequence,
                count,
                limit,
            });
        }
        self.current.insert(report.agent, report);
        Ok(())
    }

    /// Removes an agent. The next batch is a full batch, because a delta cannot express a removal.
    pub fn remove(&mut self, agent: AgentId) {
        self.wants_full |= self.current.remove(&agent).is_some();
    }

    /// Returns the batch to sign and send, if one is due.
    pub fn poll(&mut self, now: MeshTimeUs, sent: Hlc) -> Option<HostBatch> {
        if self.next_wakeup() > now.plus_us(EARLY_US) {
            return None;
        }
        if self.jumped && self.last_sent.is_some() {
            self.early.take(now);
        }

        let full = self.base == 0 || self.wants_full || self.since_full >= FULL_EVERY;
        let (kind, reports) = if full {
            (BatchKind::Full, self.current.values().copied().collect())
        } else {
            (BatchKind::Delta { base: self.base }, self.changed())
        };
        Some(self.build_batch(now, sent, kind, reports))
    }

    /// Returns the time at which [`Self::poll`] next has a batch.
    pub fn next_wakeup(&self) -> MeshTimeUs {
        match self.last_sent {
            None => MeshTimeUs(i64::MIN),
            Some(last) if self.jumped => last
                .plus_us(MIN_HEARTBEAT_GAP_US)
                .max(self.early.next_token(last)),
            Some(last) => last.plus_us(HEARTBEAT_INTERVAL_US),
        }
    }

    /// Returns the batch that announces a graceful shutdown.
    pub fn leave_batch(&mut self, now: MeshTimeUs, sent: Hlc) -> HostBatch {
        self.build_batch(now, sent, BatchKind::Leave, Vec::new())
    }

    /// Records that the sector's Raft group has committed this host's batch `sequence`. Pass the
    /// newest committed sequence number seen.
    pub fn on_committed(&mut self, sequence: u64) {
        if sequence <= self.base {
            return;
        }
        let Some(batch) = self.in_flight.remove(&sequence) else {
            // The batch was sent before a restart or was evicted from `in_flight`, so the committed
            // state is unknown.
            self.on_full_requested();
            self.on_stale(sequence);
            return;
        };

        if batch.kind == BatchKind::Full {
            self.committed.clear();
            self.since_full = 0;

            // Only a full batch removes agents, so send another if one has left since.
            let current: BTreeSet<AgentId> = self.current.keys().copied().collect();
            self.wants_full = !batch.agents().is_subset(&current);
        }

        self.committed.extend(
            batch
                .reports
                .into_iter()
                .map(|report| (report.agent, report)),
        );

        self.base = sequence;
        self.in_flight.retain(|later, _| *later > sequence);
        self.unsettled.retain(|_, last| *last > sequence);
    }

    /// Handles a request for a full batch after a receiver found a gap. Full batches are sent until
    /// one is committed.
    pub fn on_full_requested(&mut self) {
        self.wants_full = true;
        self.jumped = true;
    }

    /// Advances the sequence number if a higher one was seen for this host. This happens if the
    /// host's clock was ahead before a restart.
    pub fn on_stale(&mut self, newest: u64) {
        if newest > self.sequence {
            self.sequence = newest;
            self.base = 0;
            self.in_flight.clear();
            self.on_full_requested();
        }
    }

    fn last_reported(&self, agent: AgentId) -> Option<&AgentReport> {
        let sequence = self.unsettled.get(&agent);
        let in_flight = sequence
            .and_then(|sequence| self.in_flight.get(sequence))
            .and_then(|batch| {
                batch
                    .reports
                    .binary_search_by_key(&agent, |report| report.agent)
                    .ok()
                    .and_then(|at| batch.reports.get(at))
            });
        in_flight.or_else(|| self.committed.get(&agent))
    }

    /// Returns the reports for the next delta. These cover changed agents and all agents in
    /// unconfirmed batches. The latter are needed if a report changes from A to B and back, because
    /// the Raft group may have committed B.
    fn changed(&self) -> Vec<AgentReport> {
        let reports = self.current.values().filter(|report| {
            self.unsettled.contains_key(&report.agent)
                || self
                    .committed
                    .get(&report.agent)
                    .is_none_or(|old| is_change(old, report, self.pace))
        });
        reports.copied().collect()
    }

    fn build_batch(
        &mut self,
        now: MeshTimeUs,
        sent: Hlc,
        kind: BatchKind,
        reports: Vec<AgentReport>,
    ) -> HostBatch {
        self.sequence = self.sequence.saturating_add(1);
        self.since_full = self.since_full.saturating_add(1);
        self.last_sent = Some(now);
        self.jumped = false;
        let batch = HostBatch {
            host: self.host,
            sequence: self.sequence,
            sent,
            kind,
            reports,
        };
        self.unsettled.extend(
            batch
                .reports
                .iter()
                .map(|report| (report.agent, batch.sequence)),
        );
        self.in_flight.insert(batch.sequence, batch.clone());
        while self.in_flight.len() > MAX_IN_FLIGHT {
            self.in_flight.pop_first();
        }
        batch
    }
}
