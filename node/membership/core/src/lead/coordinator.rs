//! The sector coordinator's state machine. It runs on the sector's Raft leader and manages
//! heartbeats, leases and summaries.

use std::collections::{BTreeMap, BTreeSet};

use mesh30k_ledger::types::{ClusterId, NodeId, SectorId};
use mesh30k_types::time::MeshTimeUs;
use mesh30k_types::wire::Hlc;

use super::member_updates::{MemberUpdate, MemberUpdates};
use super::{LEASE_RENEW_US, LeaseManager, SectorDelta, SectorEffect, SectorEntry, SectorState};
use crate::conflict::ConflictCounts;
use crate::fencing::FencingToken;
use crate::heartbeat::{Coalescer, VerifiedBatch};
use crate::registry::{Capabilities, FEW_SECTORS, NameFilter, SectorSummary, SectorView};

/// Lower bound on the regular interval between a coordinator's sector summaries (10 s).
pub const SUMMARY_EVERY_US: i64 = 10_000_000;
/// The summary interval is this value times the number of sectors. Every hub receives every
/// summary, so this limits the mesh-wide rate to one summary per second.
const SUMMARY_PER_SECTOR_US: i64 = 1_000_000;
/// Minimum interval between scans of the sector for new names and capabilities (1 s).
const SCAN_EVERY_US: i64 = 1_000_000;
/// New names and capabilities can cause this many early summaries in a row, and then one per
/// summary interval.
const EARLY_SUMMARIES_BURST: i64 = 3;

/// Returns the interval between a coordinator's summaries in a mesh of `sectors` sectors.
pub fn summary_period_us(sectors: usize) -> i64 {
    i64::try_from(sectors)
        .unwrap_or(i64::MAX)
        .saturating_mul(SUMMARY_PER_SECTOR_US)
        .max(SUMMARY_EVERY_US)
}
/// Interval at which a coordinator repeats its short announcement if its summaries are less
/// frequent than this (20 s).
pub const ALIVE_EVERY_US: i64 = 20_000_000;
/// Minimum interval between sector deltas. Changes are published immediately, up to ten times per
/// second.
pub const DELTA_EVERY_US: i64 = 100_000;
/// Minimum interval between requests to the same host for a full batch (5 s).
pub const ASK_FULL_GAP_US: i64 = 5_000_000;
/// Routine heartbeats wait for the next lease renewal only until this long after the last one.
const RENEWAL_OVERDUE_US: i64 = LEASE_RENEW_US + 500_000;

/// An action for the coordinator to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CoordinatorAction {
    /// Propose this entry to the sector's Raft group.
    Propose(SectorEntry),
    /// Send this delta to the sector's other nodes.
    GossipDelta(SectorDelta),
    /// Send this update to the other members of a private mesh. Those that understand it need no
    /// [`Self::GossipDelta`].
    UpdateMembers(MemberUpdate),
    /// Sign this summary and publish it on the summary topic.
    GossipSummary(SectorSummary),
    /// Request a full batch from this host. On receipt, the host calls
    /// `HeartbeatSender::on_full_requested`, or `on_stale` with `newest`.
    AskFull {
        host: NodeId,
        /// The newest sequence number that the Raft group has committed for the host.
        newest: u64,
    },
}

/// Sans-IO state machine of a sector coordinator. It is idle while this voter is not the leader.
#[derive(Clone, Debug)]
pub struct SectorCoordinator {
    sector: SectorId,
    term: Option<u64>,
    coalescer: Coalescer,
    /// The time until which routine heartbeats wait for a lease renewal. `None` if they never wait.
    deferred_until: Option<MeshTimeUs>,
    lease_manager: LeaseManager,
    published: FencingToken,
    /// `None` on a public network.
    member_updates: Option<MemberUpdates>,
    published_conflicts: ConflictCounts,
    /// The names and capabilities in the last summary.
    advertised: (NameFilter, Capabilities),
    /// Whether searches choose sectors by their summaries, as they do in a large mesh.
    is_advertising: bool,
    next_scan: MeshTimeUs,
    /// The time at which the token bucket for early summaries is full again.
    early_refilled: MeshTimeUs,
    next_update: MeshTimeUs,
    next_summary: MeshTimeUs,
    last_summary: MeshTimeUs,
    summary_period_us: i64,
    ask_full: BTreeMap<NodeId, u64>,
    asked_full: BTreeMap<NodeId, MeshTimeUs>,
}

impl SectorCoordinator {
    /// Creates the state machine for a voter of `sector`. It is idle until the voter is elected.
    pub fn new(sector: SectorId) -> Self {
        Self {
            sector,
            term: None,
            coalescer: Coalescer::new(),
            deferred_until: None,
            lease_manager: LeaseManager::new(),
            published: FencingToken::NONE,
            member_updates: None,
            published_conflicts: ConflictCounts::default(),
            advertised: Default::default(),
            is_advertising: false,
            next_scan: MeshTimeUs(i64::MIN),
            early_refilled: MeshTimeUs(i64::MIN),
            next_update: MeshTimeUs(i64::MIN),
            next_summary: MeshTimeUs(i64::MIN),
            last_summary: MeshTimeUs(i64::MIN),
            summary_period_us: SUMMARY_EVERY_US,
            ask_full: BTreeMap::new(),
            asked_full: BTreeMap::new(),
        }
    }

    /// Delays heartbeats that report no significant change until the next lease renewal. In a small
    /// sector, each heartbeat would otherwise cost its own log entry and delta.
    pub const fn defer_routine_heartbeats(&mut self) {
        self.deferred_until = Some(MeshTimeUs(i64::MIN));
    }

    /// Makes the coordinator produce [`CoordinatorAction::UpdateMembers`].
    pub fn send_member_updates(&mut self) {
        self.member_updates = Some(MemberUpdates::new());
    }

    /// Sets the candidates for cluster lead. See [`LeaseManager::set_members`].
    pub fn set_members(
        &mut self,
        clusters: BTreeMap<ClusterId, BTreeMap<NodeId, u32>>,
        others: BTreeSet<NodeId>,
        now: MeshTimeUs,
    ) {
        self.lease_manager.set_members(clusters, others, now);
    }

    /// Sets the nodes that should lead no cluster. See [`LeaseManager::set_busy`].
    pub fn set_busy(&mut self, busy: BTreeSet<NodeId>) {
        self.lease_manager.set_busy(busy);
    }

    /// Sets the number of sectors in the mesh. See [`summary_period_us`].
    pub fn set_sectors(&mut self, sectors: usize) {
        self.summary_period_us = summary_period_us(sectors);
        self.is_advertising = sectors > FEW_SECTORS;
    }

    /// Schedules the next summary early after an urgent change. It is sent no sooner than a tenth
    /// of the regular interval after the previous one. This caps the mesh-wide rate at ten
    /// summaries per second.
    pub fn expedite_summary(&mut self) {
        self.next_summary = self
            .next_summary
            .min(self.last_summary.plus_us(self.summary_period_us / 10));
    }

    /// Activates the coordinator. Call this once this node is the leader in `term` and has applied
    /// all entries of earlier terms.
    pub fn on_elected(&mut self, term: u64, state: &SectorState, now: MeshTimeUs) {
        if self.term == Some(term) {
            return;
        }
        self.term = Some(term);
        self.published = state.applied();
        if let Some(updates) = &mut self.member_updates {
            *updates = MemberUpdates::new();
        }
        self.lease_manager.on_elected(now);
        self.next_summary = now;
    }

    /// Deactivates the coordinator after this node lost leadership. Queued batches are dropped; the
    /// hosts will report to the next leader.
    pub fn on_deposed(&mut self) {
        self.term = None;
        self.coalescer.clear();
        self.ask_full.clear();
        self.asked_full.clear();
    }

    /// Returns the Raft term in which this node is the leader, or `None` if it is not the leader.
    pub const fn term(&self) -> Option<u64> {
        self.term
    }

    /// Handles batches forwarded by a cluster lead. An empty message is a keep-alive.
    pub fn on_forward(
        &mut self,
        lead: NodeId,
        batches: impl IntoIterator<Item = VerifiedBatch>,
        now: MeshTimeUs,
    ) {
        self.lease_manager.on_seen(lead, now);
        for batch in batches {
            self.on_batch(batch, now);
        }
    }

    /// Handles a host's batch, received from its cluster lead or directly from the host.
    pub fn on_batch(&mut self, batch: VerifiedBatch, now: MeshTimeUs) {
        self.lease_manager.on_seen(batch.batch().host, now);
        if self.term.is_some() {
            self.coalescer.push(batch);
        }
    }

    /// Records that a message was received from `node`.
    pub fn on_seen(&mut self, node: NodeId, now: MeshTimeUs) {
        self.lease_manager.on_seen(node, now);
    }

    /// Records that `node` is down: its connections closed, or other nodes confirmed its failure.
    pub fn on_down(&mut self, node: NodeId) {
        self.lease_manager.on_down(node);
    }

    /// Handles the effects of an applied entry, regardless of which node proposed it.
    pub fn on_applied(&mut self, effects: &[SectorEffect]) {
        for effect in effects {
            match effect {
                SectorEffect::Batch(committed) => {
                    let batch = &committed.signed.batch;
                    self.coalescer.on_committed(batch.host, batch.sequence);
                    if let Some(updates) = &mut self.member_updates {
                        updates.on_batch(batch);
                    }
                }
                SectorEffect::BatchRefused {
                    host,
                    sequence,
                    needs_full,
                    newest,
                } => {
                    self.coalescer.on_committed(*host, *sequence);
                    if *needs_full && self.term.is_some() {
                        self.ask_full.insert(*host, *newest);
                    }
                }
                SectorEffect::Lease(_)
                | SectorEffect::LeaseRefused(_)
                | SectorEffect::Unreadable => {}
            }
        }
    }

    /// Returns the actions that are due at `now`. `stamp` is the timestamp for the summary, and
    /// `view` is this node's registry of the sector.
    pub fn poll(
        &mut self,
        now: MeshTimeUs,
        stamp: Hlc,
        state: &SectorState,
        view: &SectorView,
    ) -> Vec<CoordinatorAction> {
        if self.term.is_none() {
            return Vec::new();
        }

        let mut actions = Vec::new();
        actions.extend(self.next_entry(state, now).map(CoordinatorAction::Propose));

        if state.applied() > self.published && self.next_update <= now {
            let delta = SectorDelta::of(state, self.published);
            self.published = delta.to;
            self.next_update = now.plus_us(DELTA_EVERY_US);
            actions.push(CoordinatorAction::GossipDelta(delta));
        }
        if let Some(updates) = &mut self.member_updates
            && let Some(update) = updates.poll(state, now)
        {
            actions.push(CoordinatorAction::UpdateMembers(update));
        }

        let conflicts = state.conflicts().counts();
        if conflicts != self.published_conflicts {
            // Publish changed conflict counts early, because an operator may need to act on them.
            self.expedite_summary();
        }
        self.advertise_additions(view, now);

        if self.next_summary <= now {
            self.advertised = view.advertised(now);
            self.last_summary = now;
            self.published_conflicts = conflicts;
            self.next_summary = now.plus_us(self.summary_period_us);
            actions.push(CoordinatorAction::GossipSummary(SectorSummary {
                sector: self.sector,
                version: state.applied(),
                at: stamp,
                clusters: view.cluster_summaries(now),
                conflicts,
                names: self.advertised.0.clone(),
            }));
        }

        actions.extend(self.take_full_batch_requests(now));
        actions
    }

    /// Returns the next deadline for calling [`Self::poll`], or `None` while this node is not the
    /// leader.
    pub fn next_wakeup(&self, state: &SectorState, now: MeshTimeUs) -> Option<MeshTimeUs> {
        self.term?;
        let delta_due = (state.applied() > self.published).then_some(self.next_update);
        let updates = self.member_updates.as_ref();
        let update_due = updates.and_then(|updates| updates.next_wakeup(state, now));
        let ask_full_due = (!self.ask_full.is_empty()).then_some(now);
        let others = [
            self.lease_manager.next_wakeup(state.leases(), now),
            self.batches_due(state, now),
            delta_due,
            update_due,
            ask_full_due,
        ];
        others
            .into_iter()
            .flatten()
            .chain([self.next_summary])
            .min()
    }

    fn next_entry(&mut self, state: &SectorState, now: MeshTimeUs) -> Option<SectorEntry> {
        let grants = self.lease_manager.decide(state.leases(), now);
        if grants.is_empty() {
            if self.batches_due(state, now)? > now {
                return None;
            }
            return self.coalescer.poll(now).map(SectorEntry::HostBatches);
        }

        if let Some(until) = &mut self.deferred_until {
            *until = now.plus_us(RENEWAL_OVERDUE_US);
        }
        Some(match self.coalescer.poll(now) {
            Some(batches) => SectorEntry::LeasesAndBatches(grants, batches),
            None => SectorEntry::Leases(grants),
        })
    }

    /// Returns the time at which the queued heartbeats get an entry of their own.
    fn batches_due(&self, state: &SectorState, now: MeshTimeUs) -> Option<MeshTimeUs> {
        let earliest = self.coalescer.next_wakeup()?;
        match self.deferred_until {
            // Mesh time was stepped back, so ignore the deferral.
            Some(until) if until > now.plus_us(2 * RENEWAL_OVERDUE_US) => Some(earliest),
            Some(until) if self.coalescer.is_routine(state.batches()) => Some(earliest.max(until)),
            _ => Some(earliest),
        }
    }

    /// Makes the summary due if the sector has a new name or capability, because searches skip the
    /// sector until then. Any host can add names, so this is rate limited.
    fn advertise_additions(&mut self, view: &SectorView, now: MeshTimeUs) {
        let period_us = self.summary_period_us;
        let has_token =
            self.early_refilled <= now.plus_us(period_us.saturating_mul(EARLY_SUMMARIES_BURST - 1));
        let earliest = self
            .next_scan
            .max(self.last_summary.plus_us(period_us / 10));
        if !self.is_advertising || !has_token || now < earliest || self.next_summary <= now {
            return;
        }

        self.next_scan = now.plus_us(SCAN_EVERY_US);
        let (names, capabilities) = view.advertised(now);
        if !self.advertised.0.covers(&names) || !self.advertised.1.contains(capabilities) {
            self.early_refilled = self.early_refilled.max(now).plus_us(period_us);
            self.next_summary = now;
        }
    }

    fn take_full_batch_requests(&mut self, now: MeshTimeUs) -> Vec<CoordinatorAction> {
        self.asked_full
            .retain(|_, at| now < at.plus_us(ASK_FULL_GAP_US));
        let wanted = std::mem::take(&mut self.ask_full);
        let fresh: Vec<_> = wanted
            .into_iter()
            .filter(|(host, _)| !self.asked_full.contains_key(host))
            .collect();
        self.asked_full
            .extend(fresh.iter().map(|(host, _)| (*host, now)));
        fresh
            .into_iter()
            .map(|(host, newest)| CoordinatorAction::AskFull { host, newest })
            .collect()
    }
}
