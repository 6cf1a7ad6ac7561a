//! Heartbeat aggregation at a cluster lead. The lead forwards the newest batch of each host and
//! reports hosts that stop sending heartbeats.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::NodeId;
use mesh30k_types::time::MeshTimeUs;

use super::pending::Pending;
use super::{
    BatchKind, EARLY_US, HEARTBEAT_INTERVAL_US, MAX_BATCH_BYTES, MAX_ENTRY_BATCHES, Pace,
    SignedHostBatch, VerifiedBatch,
};

/// Minimum interval between forwards. A cluster lead forwards batches immediately, up to ten times
/// per second.
pub const FORWARD_GAP_US: i64 = 100_000;
/// Maximum interval between forwards. An empty message is sent as a keep-alive.
pub const FORWARD_EVERY_US: i64 = 1_000_000;
/// A host is suspected after three missed heartbeats.
pub const SUSPECT_AFTER_US: i64 = 3 * HEARTBEAT_INTERVAL_US;

/// An action for the cluster lead to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AggregatorAction {
    /// Send these batches to the coordinator. An empty list is sent too, as the cluster lead's
    /// keep-alive.
    Forward(Vec<SignedHostBatch>),
    /// Report to the coordinator that this host is silent.
    Suspect {
        host: NodeId,
        /// Time since the host's last heartbeat.
        silent_us: i64,
    },
    /// Report to the coordinator that a suspected host is sending heartbeats again.
    Cleared { host: NodeId },
}

/// Returns whether an aggregator could have forwarded these batches. Check this before their
/// signatures, because one message has room for thousands of copies of a batch.
pub fn is_plausible_forward(batches: &[SignedHostBatch]) -> bool {
    let mut hosts = BTreeSet::new();
    batches.len() <= MAX_ENTRY_BATCHES
        && batches.iter().all(|signed| hosts.insert(signed.batch.host))
}

const fn is_unchanged(signed: &SignedHostBatch) -> bool {
    matches!(signed.batch.kind, BatchKind::Delta { .. }) && signed.batch.reports.is_empty()
}

#[derive(Clone, Copy, Debug)]
struct HostLiveness {
    last: MeshTimeUs,
    suspected: bool,
    left: bool,
}

/// Collects heartbeat batches from the hosts that report to this cluster lead.
#[derive(Clone, Debug, Default)]
pub struct HeartbeatAggregator {
    pending: Pending,
    hosts: BTreeMap<NodeId, HostLiveness>,
    cleared: BTreeSet<NodeId>,
    forwarded: Option<MeshTimeUs>,
    foreign: u64,
    pace: Pace,
}

impl HeartbeatAggregator {
    /// Creates an aggregator without hosts.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long unchanged batches wait.
    pub const fn set_pace(&mut self, pace: Pace) {
        self.pace = pace;
    }

    /// Sets the hosts assigned to this node. A new host has a grace period of three heartbeat
    /// intervals.
    pub fn set_hosts(&mut self, hosts: &BTreeSet<NodeId>, now: MeshTimeUs) {
        self.hosts.retain(|host, _| hosts.contains(host));
        for host in hosts {
            self.hosts.entry(*host).or_insert(HostLiveness {
                last: now,
                suspected: false,
                left: false,
            });
        }
    }

    /// Queues a host's batch. Batches from hosts not assigned to this node are dropped and counted.
    pub fn push(&mut self, batch: VerifiedBatch, now: MeshTimeUs) {
        let host = batch.batch().host;
        let Some(liveness) = self.hosts.get_mut(&host) else {
            self.foreign = self.foreign.saturating_add(1);
            return;
        };
        let left = batch.batch().kind == BatchKind::Leave;
        if !self.pending.push(batch) {
            return;
        }
        liveness.last = liveness.last.max(now);
        liveness.left = left;
        if std::mem::take(&mut liveness.suspected) {
            self.cleared.insert(host);
        }
    }

    /// Returns the actions that are due at `now`.
    pub fn poll(&mut self, now: MeshTimeUs) -> Vec<AggregatorAction> {
        let mut actions = Vec::new();
        // A keep-alive may be sent slightly early, but batches must respect the minimum interval.
        let early_us = if self.pending.len() > 0 { 0 } else { EARLY_US };
        if self.next_forward() <= now.plus_us(early_us) {
            self.forwarded = Some(now);
            actions.push(AggregatorAction::Forward(
                self.pending.take(MAX_BATCH_BYTES),
            ));
        }

        for host in std::mem::take(&mut self.cleared) {
            actions.push(AggregatorAction::Cleared { host });
        }

        for (host, liveness) in &mut self.hosts {
            let silent_us = now.since_us(liveness.last);
            if silent_us >= SUSPECT_AFTER_US && !liveness.suspected && !liveness.left {
                liveness.suspected = true;
                actions.push(AggregatorAction::Suspect {
                    host: *host,
                    silent_us,
                });
            }
        }
        actions
    }

    /// Returns the time at which [`Self::poll`] next has an action.
    pub fn next_wakeup(&self) -> MeshTimeUs {
        let watched = self
            .hosts
            .values()
            .filter(|liveness| !liveness.suspected && !liveness.left);
        let suspicion = watched
            .map(|liveness| liveness.last.plus_us(SUSPECT_AFTER_US))
            .min();
        let forward = self.next_forward();
        suspicion.map_or(forward, |suspicion| suspicion.min(forward))
    }

    /// Returns the earliest time at which queued batches may be forwarded, or `None` if none are
    /// queued.
    pub fn next_update(&self) -> Option<MeshTimeUs> {
        (self.pending.len() > 0).then(|| self.next_forward())
    }

    fn next_forward(&self) -> MeshTimeUs {
        let can_wait = match self.pace {
            Pace::Prompt => self.pending.len() == 0,
            Pace::Sparing => self.pending.iter().all(is_unchanged),
        };
        let gap_us = if can_wait {
            FORWARD_EVERY_US
        } else {
            FORWARD_GAP_US
        };
        self.forwarded
            .map_or(MeshTimeUs(i64::MIN), |last| last.plus_us(gap_us))
    }

    /// Returns the number of batches dropped because the host was not assigned to this node or the
    /// queue was full.
    pub const fn dropped(&self) -> u64 {
        self.foreign.saturating_add(self.pending.dropped)
    }
}
