//! The host's heartbeat loop. The host sends its cluster lead one signed batch per sector, covering
//! all its agents there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mesh30k_ledger::keys::PublicKey;
use mesh30k_ledger::types::{AgentId, NodeId, SectorId};
use mesh30k_membership_core::heartbeat::{
    CopyTimer, HeartbeatSender, HostBatch, is_plausible_sequence,
};
use mesh30k_runtime::shared_tick;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::control::{ControlNotice, MeshTransport};
use crate::mesh::reports::AgentReports;
use crate::sectors::{SectorHandle, assigned_cluster, pace};

/// Interval for sampling the agents. Large changes are sent immediately, and the rest every five
/// seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A sample's cost grows with the agents, so a host with more than `FEW_AGENTS` samples less often
/// once its first batch is committed.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);
const FEW_AGENTS: usize = 256;
/// Number of iterations after which an uncommitted first batch is resent. A new cluster may have no
/// lead yet.
const RESEND_AFTER_POLLS: u32 = 4;

/// A request from a coordinator to this host.
#[derive(Clone, Copy, Debug)]
pub(in crate::mesh) enum HostSignal {
    /// Requests a full batch. `newest` is the host's latest committed sequence number.
    AskFull { sector: SectorId, newest: u64 },
}

struct SectorHeartbeats {
    sender: HeartbeatSender,
    copy_timer: CopyTimer,
    agents: BTreeSet<AgentId>,
    committed: u64,
    polls_uncommitted: u32,
    /// The generation of the sector's Raft group that the sender reports to.
    generation: u32,
}

struct Host {
    me: NodeId,
    transport: MeshTransport,
    sectors: SectorHandle,
    reports: Arc<dyn AgentReports>,
    heartbeats: BTreeMap<SectorId, SectorHeartbeats>,
    /// The key that signed the most recent batches.
    signed_by: PublicKey,
}

/// Sends heartbeats until cancelled, or until the node stops hosting because its software is
/// outdated. Then sends a last batch that announces the departure.
pub(in crate::mesh) async fn run(
    transport: &MeshTransport,
    sectors: &SectorHandle,
    reports: &Arc<dyn AgentReports>,
    signals: &mut mpsc::Receiver<HostSignal>,
    stop: &CancellationToken,
) {
    let transport = transport.clone();
    let sectors = sectors.clone();
    let reports = Arc::clone(reports);
    let signed_by = transport.key().public();
    let mut host = Host {
        me: transport.me(),
        transport,
        sectors,
        reports,
        heartbeats: BTreeMap::new(),
        signed_by,
    };
    let mut changes = host.sectors.changes().subscribe();
    while !host.sectors.is_retired() {
        host.tick();
        let every = if host.is_uncommitted() || host.agents() <= FEW_AGENTS {
            POLL_INTERVAL
        } else {
            SLOW_POLL_INTERVAL
        };
        tokio::select! {
            () = stop.cancelled() => break,
            signal = signals.recv() => match signal {
                Some(signal) => host.on_signal(signal),
                None => return,
            },
            // Wake up as soon as a cluster lead is appointed, so that the first heartbeat is not
            // delayed. Once a batch is committed, changes can wait for the next iteration.
            changed = changes.changed(), if host.is_uncommitted() => if changed.is_err() { return },
            () = shared_tick::sleep(every) => {}
        }
    }
    host.send_leave_batches();
}

impl Host {
    fn is_uncommitted(&self) -> bool {
        self.heartbeats
            .values()
            .any(|heartbeat| heartbeat.committed == 0)
    }

    fn agents(&self) -> usize {
        let sectors = self.heartbeats.values();
        sectors.map(|heartbeat| heartbeat.agents.len()).sum()
    }

    fn on_signal(&mut self, signal: HostSignal) {
        let HostSignal::AskFull { sector, newest } = signal;
        if let Some(heartbeat) = self.heartbeats.get_mut(&sector) {
            if is_plausible_sequence(newest, self.transport.now()) {
                heartbeat.sender.on_stale(newest);
            }
            heartbeat.sender.on_full_requested();
            heartbeat.copy_timer.on_full_requested();
        }
    }

    fn tick(&mut self) {
        self.observe();
        self.renew_signatures();

        let now = self.transport.now();
        let mut due = Vec::new();
        for (sector, heartbeat) in &mut self.heartbeats {
            heartbeat.sender.set_pace(pace(&self.transport));

            let committed = self.sectors.registry().committed(*sector, self.me);
            if committed > heartbeat.committed && is_plausible_sequence(committed, now) {
                heartbeat.committed = committed;
                heartbeat.sender.on_committed(committed);
            }

            let generation = self.sectors.registry().generation(*sector);
            if std::mem::replace(&mut heartbeat.generation, generation) != generation {
                // A new group starts without heartbeats, so it would reject a delta.
                heartbeat.sender.on_full_requested();
            }

            if heartbeat.committed == 0 {
                // If the first batch was lost while the mesh was forming, resend it before the next
                // regular heartbeat.
                heartbeat.polls_uncommitted = heartbeat.polls_uncommitted.saturating_add(1);
                if heartbeat
                    .polls_uncommitted
                    .is_multiple_of(RESEND_AFTER_POLLS)
                {
                    heartbeat.sender.on_full_requested();
                }
            }

            due.extend(
                heartbeat
                    .sender
                    .poll(now, self.transport.stamp())
                    .map(|batch| (*sector, batch)),
            );
        }

        for (sector, batch) in due {
            self.send(sector, batch);
        }
    }

    /// Resends all reports after a key rotation, so that other nodes can verify the stored batches
    /// with the new host key.
    fn renew_signatures(&mut self) {
        let current_key = self.transport.key().public();
        if std::mem::replace(&mut self.signed_by, current_key) != current_key {
            for heartbeat in self.heartbeats.values_mut() {
                heartbeat.sender.on_full_requested();
            }
        }
    }

    /// Samples the agents' reports and groups them by sector, according to the ledger.
    fn observe(&mut self) {
        let roster = self.transport.roster().load();
        let mut seen: BTreeMap<SectorId, BTreeSet<AgentId>> = BTreeMap::new();
        for report in self.reports.reports() {
            let Some(agent) = roster
                .agents
                .get(&report.agent)
                .filter(|agent| agent.node == self.me)
            else {
                continue;
            };

            let sector = agent.cluster.sector;
            let heartbeat = self
                .heartbeats
                .entry(sector)
                .or_insert_with(|| SectorHeartbeats {
                    // Start above the sequence numbers of every earlier run of this host. See
                    // `HeartbeatSender::new`.
                    sender: HeartbeatSender::new(self.me, mesh30k_runtime::clock::wall_ms()),
                    copy_timer: CopyTimer::default(),
                    agents: BTreeSet::new(),
                    committed: 0,
                    polls_uncommitted: 0,
                    generation: self.sectors.registry().generation(sector),
                });

            match heartbeat.sender.observe(report) {
                Ok(()) => {
                    seen.entry(sector).or_default().insert(report.agent);
                }
                Err(error) => {
                    tracing::warn!(%error, agent = %report.agent, "skipping invalid agent report")
                }
            }
        }

        // Remove the agents that were not reported this time.
        for (sector, heartbeat) in &mut self.heartbeats {
            let agents = seen.remove(sector).unwrap_or_default();
            for gone in heartbeat.agents.difference(&agents) {
                heartbeat.sender.remove(*gone);
            }
            heartbeat.agents = agents;
        }
    }

    /// Sends a batch to this host's cluster lead, or to the coordinator if that lead is unknown or
    /// unreachable. An ordinary node also sends some batches to a second hub; see [`CopyTimer`].
    fn send(&mut self, sector: SectorId, batch: HostBatch) {
        let now = self.transport.now();
        let roster = self.transport.roster().load();
        let lead = assigned_cluster(&roster, self.me, sector)
            .and_then(|cluster| self.sectors.leases().lead_of(cluster, now));
        let lead = lead
            .map(|(node, _)| node)
            .filter(|node| self.transport.reaches(*node));
        let target = lead.or_else(|| {
            self.sectors
                .coordinators()
                .get(sector)
                .map(|coordinator| coordinator.node)
        });
        let Some(target) = target.or_else(|| self.sectors.feeds().second_hub(sector)) else {
            tracing::debug!(%sector, "dropping heartbeat batch: no cluster lead or coordinator is \
                known yet");
            return;
        };

        let batch = batch.sign(self.transport.context(), &self.transport.key());
        if self
            .heartbeats
            .get_mut(&sector)
            .is_some_and(|heartbeat| heartbeat.copy_timer.begin_copy_if_due(now))
            && let Some(hub) = self
                .sectors
                .feeds()
                .second_hub(sector)
                .filter(|hub| *hub != target)
        {
            self.transport.notify(
                hub,
                ControlNotice::Batch {
                    sector,
                    batch: batch.clone(),
                },
            );
        }

        self.transport.metrics().beats.inc();
        self.transport
            .notify(target, ControlNotice::Batch { sector, batch });
    }

    fn send_leave_batches(&mut self) {
        let now = self.transport.now();
        let stamp = self.transport.stamp();
        let last: Vec<_> = self
            .heartbeats
            .iter_mut()
            .map(|(sector, heartbeat)| (*sector, heartbeat.sender.leave_batch(now, stamp)))
            .collect();
        for (sector, batch) in last {
            self.send(sector, batch);
        }
    }
}
