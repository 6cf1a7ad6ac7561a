//! Base services that the rest of a node depends on: the network, the database, the ledger and the
//! Raft transport.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use mesh30k_consensus::group::StoreId;
use mesh30k_consensus::raft::GroupSet;
use mesh30k_consensus::storage::KvStore;
use mesh30k_home::config::LedgerSettings;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_p2p::{AcceptError, Control, Events, SpawnError, Spawner, TaskKind};
use mesh30k_runtime::disk::DiskHandle;
use mesh30k_runtime::lanes;
use mesh30k_runtime::raft::ProcessGroups;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::supervise::{spawn, spawn_critical};
use mesh30k_runtime::telemetry::Metrics;
use tokio::runtime::Handle;

use crate::hub_service::{HubService, RosterTopology};
use crate::{Announcer, LedgerHandle, LedgerParts, LedgerStartError};

/// An error from starting the base services.
#[derive(Debug, thiserror::Error)]
pub enum BaseServicesError {
    /// The network failed to start.
    #[error("cannot start the network")]
    Network(#[from] SpawnError),
    /// The ledger failed to start.
    #[error(transparent)]
    Ledger(#[from] LedgerStartError),
    /// A network protocol (lane) already has a handler.
    #[error("a network lane is already in use")]
    Lane(#[from] AcceptError),
}

/// The inputs for starting the base services.
pub struct BaseServicesParts<'a> {
    /// The chain's genesis.
    pub genesis: Genesis,
    /// A trusted checkpoint: a block that the chain must contain.
    pub checkpoint: Option<Checkpoint>,
    /// The node's database.
    pub kv: Arc<dyn KvStore>,
    /// Cache sizes and the snapshot sync threshold.
    pub ledger: LedgerSettings,
    /// The node's keys.
    pub identity: &'a NodeIdentity,
    /// The unique id of this node's data store.
    pub store_id: Hash,
    /// The data directory.
    pub dir: PathBuf,
    /// The path of the validator's sign log.
    pub sign_log: PathBuf,
    /// The network configuration.
    pub network: mesh30k_p2p::Config,
    /// The metrics registry.
    pub metrics: Metrics,
    /// The free disk space monitor.
    pub disk: DiskHandle,
}

/// Handles to the running base services.
pub struct BaseServices {
    /// The network handle.
    pub control: Control,
    /// The network event stream. `None` once a consumer has taken it.
    pub events: Option<Events>,
    pub roster: SharedRoster,
    pub ledger: LedgerHandle,
    /// This node's id, if it was a validator at startup.
    pub validator: Option<NodeId>,
    /// The handler for gossiped blocks.
    pub announcer: Announcer,
    /// The Raft groups of this process.
    pub groups: Arc<ProcessGroups>,
}

impl BaseServices {
    /// Starts the network and the ledger.
    ///
    /// On a validator, the global Raft group is running when this returns. Sector groups are
    /// started later through [`Self::groups`].
    pub fn start(parts: BaseServicesParts<'_>) -> BoxFuture<'_, Result<Self, BaseServicesError>> {
        // Box the future so that the Raft code is monomorphised once in this crate instead of in
        // every caller.
        Box::pin(Self::start_all(parts))
    }

    async fn start_all(parts: BaseServicesParts<'_>) -> Result<Self, BaseServicesError> {
        let roster = SharedRoster::default();
        let spawner = Some(supervisor());
        let classifier = roster.classifier();
        let mut network = mesh30k_p2p::Config {
            spawner,
            classifier,
            starts_paused: true,
            ..parts.network
        };
        if !network.is_membership_closed {
            let own = network.keypair.public().to_peer_id();
            network.topology = Arc::new(RosterTopology {
                roster: roster.clone(),
                own,
            });
        }
        let (control, events) = mesh30k_p2p::spawn(network)?;

        let kv = Arc::clone(&parts.kv);
        // Opening the ledger does a lot of disk I/O, so it runs in `block_in_place` to keep other
        // tasks responsive.
        let ledger = LedgerParts {
            genesis: parts.genesis,
            checkpoint: parts.checkpoint,
            kv: parts.kv,
            settings: parts.ledger,
            identity: parts.identity,
            store_id: parts.store_id,
            dir: parts.dir,
            sign_log: parts.sign_log,
            control: control.clone(),
            roster: roster.clone(),
            metrics: parts.metrics,
            disk: parts.disk,
        };
        let service = tokio::task::block_in_place(|| crate::start(ledger))?;

        // The network starts paused, and handles no command until it receives its first connection
        // plan.
        if !control.is_membership_closed() {
            HubService::start(roster.clone(), control.clone(), service.handle.clone());
        }

        // Subscribing before any peer is connected is safe: gossipsub announces subscriptions to
        // peers that connect later.
        if let Err(error) = control.subscribe(lanes::TOPIC_BLOCK).await {
            tracing::warn!(%error, "cannot subscribe to block gossip; relying on polling");
        }
        spawn(
            "block-topic",
            crate::sync::hub_sync::follow_role(
                control.clone(),
                roster.hubs().clone(),
                service.handle.role().changes(),
            ),
        );
        if let Err(error) = control.subscribe(lanes::TOPIC_EVIDENCE).await {
            tracing::warn!(%error, "cannot subscribe to evidence gossip; evidence from other nodes \
                will not arrive");
        }

        let validator = service.validator;
        let ledger = service.handle.clone();
        let store_id = StoreId::from(parts.store_id.0);
        let groups = Arc::new(ProcessGroups::new(
            store_id,
            kv,
            control.clone(),
            roster.clone(),
        ));
        let announcer = service.run(Arc::clone(&groups)).await?;
        Ok(Self {
            control,
            events: Some(events),
            roster,
            ledger,
            validator,
            announcer,
            groups,
        })
    }

    /// Returns the set of Raft groups in this process. The set is created on the first call,
    /// because it needs the node id `me`.
    ///
    /// # Errors
    /// Fails if a Raft network protocol (lane) already has a handler.
    pub fn groups(&self, me: NodeId) -> Result<GroupSet<RaftRuntime>, BaseServicesError> {
        Ok(self.groups.of(me)?)
    }
}

/// Returns a spawner that runs the network's tasks as named, supervised tasks on the current
/// runtime.
fn supervisor() -> Spawner {
    let runtime = Handle::current();
    Spawner::new(move |name, kind, task| {
        // Enter the runtime, because threads outside it also call the spawner when they send
        // frames.
        let _entered = runtime.enter();
        match kind {
            TaskKind::Vital => drop(spawn_critical(name, task)),
            TaskKind::Stream => drop(spawn(name, task)),
        }
    })
}
