//! Startup and shutdown of the mesh service, and the entry point for its gossip messages.

use std::sync::Arc;
use std::time::Duration;

use mesh30k_consensus::raft::GroupSet;
use mesh30k_home::keys::host_keys::ActiveHostKey;
use mesh30k_ledger::types::NodeId;
use mesh30k_p2p::{AcceptError, Control, PeerId, Token, ValidationResult, peer_span};
use mesh30k_runtime::fair_queue::FairQueue;
use mesh30k_runtime::inbound::forward_only_if_public;
use mesh30k_runtime::lanes;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::supervise::{spawn_critical, spawn_restarted};
use mesh30k_runtime::telemetry::Metrics;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::freeze::{self, FreezeHandle};
use super::handle::MeshHandle;
use super::heartbeats::{Dispatcher, HeartbeatRelays, run_host, run_lead, serve};
use super::reports::AgentReports;
use super::trends::{self, SharedTrends};
use crate::control::{MeshTransport, MeshTransportParts, clock};
use crate::mesh_ledger::MeshLedger;
use crate::sectors::{LeftBehind, SectorParts, SectorService, SliStore, member_updates};

/// Capacity of the queue that carries coordinators' requests to this host's heartbeat loop.
const HOST_SIGNALS: usize = 64;
/// Timeout for sending the final heartbeat on shutdown.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Dependencies of the mesh service.
pub struct MeshParts {
    /// This node's id on the ledger.
    pub me: NodeId,
    /// This node's current host key, matching the one on the ledger.
    pub key: ActiveHostKey,
    /// The network handle.
    pub control: Control,
    /// The mesh topology, kept up to date from the ledger.
    pub roster: SharedRoster,
    /// The Raft groups of this process.
    pub groups: GroupSet<RaftRuntime>,
    pub ledger: Arc<dyn MeshLedger>,
    /// The source of status reports for the hosted agents.
    pub reports: Arc<dyn AgentReports>,
    /// Reports whether the chain has upgraded to a protocol version that this node does not
    /// support. If so, the node stops hosting agents and leading clusters.
    pub is_left_behind: LeftBehind,
    pub sli_store: SliStore,
    /// Prometheus metrics.
    pub metrics: Metrics,
}

/// The running mesh service.
pub struct MeshService {
    handle: MeshHandle,
    control: Control,
    stop: CancellationToken,
    host: Mutex<Option<JoinHandle<()>>>,
}

impl MeshService {
    /// Starts all loops. The node must already appear in its local ledger and roster.
    ///
    /// # Errors
    /// Returns [`AcceptError`] if the "control" or "registry" lane already has a handler.
    pub fn start(parts: MeshParts) -> Result<Self, AcceptError> {
        let MeshParts {
            me,
            key,
            control,
            roster,
            groups,
            ledger,
            reports,
            is_left_behind,
            sli_store,
            metrics,
        } = parts;
        let stop = CancellationToken::new();
        let inbox = control.accept(lanes::CONTROL)?;
        let updates = control.accept(lanes::REGISTRY)?;

        let context = ledger.context();
        let transport = MeshTransportParts {
            me,
            context,
            key,
            control: control.clone(),
            roster,
            metrics,
        };
        let (transport, local) = MeshTransport::new(transport);
        let sectors = SectorService::start(SectorParts {
            transport: transport.clone(),
            groups,
            is_left_behind,
            sli_store,
            ledger: Arc::clone(&ledger),
            stop: stop.clone(),
        });

        let freezes = FreezeHandle::new(Arc::clone(&ledger), transport.clone());
        let lead_relays = HeartbeatRelays::default();
        let (host_signals, signals) = mpsc::channel(HOST_SIGNALS);
        let dispatcher = Dispatcher {
            transport: transport.clone(),
            sectors: sectors.clone(),
            ledger: Arc::clone(&ledger),
            reports: Arc::clone(&reports),
            lead_relays: lead_relays.clone(),
            host: host_signals,
            readers: Arc::new(FairQueue::new(
                Dispatcher::READERS_MAX,
                Dispatcher::READERS_MAX,
            )),
        };
        spawn_restarted(
            "heartbeats",
            (dispatcher, inbox, local, stop.clone()),
            |(dispatcher, inbox, local, stop)| Box::pin(serve(dispatcher, inbox, local, stop)),
        );
        spawn_restarted(
            "member-updates",
            (sectors.clone(), updates, stop.clone()),
            |(sectors, updates, stop)| Box::pin(member_updates::receive(sectors, updates, stop)),
        );

        spawn_restarted(
            "lead",
            (
                lead_relays,
                transport.clone(),
                sectors.clone(),
                stop.clone(),
            ),
            |(lead_relays, transport, sectors, stop)| {
                Box::pin(run_lead(lead_relays, transport, sectors, stop))
            },
        );
        spawn_restarted(
            "mesh-clock",
            (ledger, transport.clone(), stop.clone()),
            move |(ledger, transport, stop)| Box::pin(clock::run(me, &**ledger, transport, stop)),
        );

        // A node that restarts during a freeze must know of it before its tasks resume.
        freezes.restore();
        spawn_critical("freeze-saver", freeze::save(freezes.clone(), stop.clone()));
        spawn_critical("freezes", freeze::run(freezes.clone(), stop.clone()));
        spawn_restarted(
            "freeze-topic",
            (control.clone(), stop.clone()),
            |(control, stop)| Box::pin(subscribe_to_freezes(control, stop)),
        );

        let host = (
            transport.clone(),
            sectors.clone(),
            reports,
            signals,
            stop.clone(),
        );
        let host = spawn_restarted(
            "host",
            host,
            |(transport, sectors, reports, signals, stop)| {
                Box::pin(run_host(transport, sectors, reports, signals, stop))
            },
        );

        let trends = SharedTrends::default();
        spawn_restarted(
            "trends",
            (trends.clone(), sectors.clone(), stop.clone()),
            |(trends, sectors, stop)| Box::pin(trends::run(trends, sectors, stop)),
        );

        let handle = MeshHandle::new(transport, sectors, freezes, trends);
        Ok(Self {
            handle,
            control,
            stop,
            host: Mutex::new(Some(host)),
        })
    }

    /// Returns the handle that other services use.
    pub const fn handle(&self) -> &MeshHandle {
        &self.handle
    }

    /// Handles and validates a gossip message on the topics "freeze", "summary" and "sector/…".
    ///
    /// Returns `false` for any other topic. The caller must then report the validation result.
    #[must_use = "the caller must validate messages on other topics"]
    pub fn on_gossip(&self, topic: &str, from: PeerId, data: &[u8], token: Token) -> bool {
        let _span = peer_span(&from).entered();
        let verdict = match topic {
            lanes::TOPIC_FREEZE => self.handle.freezes().on_gossip(data),
            lanes::TOPIC_SUMMARY => {
                forward_only_if_public(&self.control, self.handle.sectors().on_gossip(data))
            }
            topic if topic.starts_with(lanes::TOPIC_SECTOR_PREFIX) => {
                self.handle.sectors().on_gossip(data)
            }
            _ => return false,
        };

        if verdict == ValidationResult::Reject {
            tracing::debug!(topic, "rejected gossip message");
        }
        if let Err(error) = self.control.validate(token, verdict) {
            tracing::debug!(topic, %error, "failed to report gossip validation result");
        }
        true
    }

    /// Handles a peer's disconnection. Local coordinators mark the node as down without waiting for
    /// a heartbeat timeout.
    pub fn on_peer_down(&self, peer: &PeerId) {
        let Some(node) = self.handle.roster().node_of(peer) else {
            return;
        };
        let _span = peer_span(peer).entered();
        tracing::info!(%node, "node disconnected");
        self.handle.departures.note(node);
        for (_, voter_state) in self.handle.sectors().voter_groups().states() {
            voter_state.lock().coordinator.on_down(node);
            voter_state.wake();
        }
    }

    /// Sends a final heartbeat for the hosted agents and stops all loops. The caller must stop the
    /// Raft groups.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        let host = self.take_host();
        if let Some(host) = host
            && tokio::time::timeout(LEAVE_TIMEOUT, host).await.is_err()
        {
            tracing::warn!("timed out sending the final heartbeat");
        }
        self.handle.sectors().slis().save().await;
    }

    /// Stops all loops without a final heartbeat, to simulate a crash.
    #[cfg(test)]
    pub(crate) fn abort(&self) {
        if let Some(host) = self.take_host() {
            host.abort();
        }
        self.stop.cancel();
    }

    fn take_host(&self) -> Option<JoinHandle<()>> {
        self.host.lock().take()
    }
}

/// Retry interval for a failed subscription.
const SUBSCRIBE_EVERY: Duration = Duration::from_secs(1);

async fn subscribe_to_freezes(control: &Control, stop: &CancellationToken) {
    for topic in [lanes::TOPIC_FREEZE, lanes::TOPIC_ORDER] {
        while let Err(error) = control.subscribe(topic).await {
            tracing::warn!(%error, topic, "cannot subscribe to a topic");
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(SUBSCRIBE_EVERY) => {}
            }
        }
    }
}
