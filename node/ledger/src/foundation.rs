//! What everything else in a node stands on: network, database, ledger, the way of Raft over the network.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use mesh30k_config::LedgerSettings;
use mesh30k_consensus::group::StoreId;
use mesh30k_consensus::raft::GroupSet;
use mesh30k_consensus::storage::KvStore;
use mesh30k_keys::identity::NodeIdentity;
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_p2p::{AcceptError, Control, Events, SpawnError, Spawner, TaskKind};
use mesh30k_runtime::disk::DiskHandle;
use mesh30k_runtime::lanes;
use mesh30k_runtime::raft::ProcessGroups;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::supervise::{spawn, spawn_vital};
use mesh30k_runtime::telemetry::Metrics;
use tokio::runtime::Handle;

use crate::{Announcer, LedgerHandle, LedgerParts, LedgerStartError};

/// Why the foundation could not be laid.
#[derive(Debug, thiserror::Error)]
pub enum FoundationError {
    /// The network did not start.
    #[error("the network cannot be started")]
    Network(#[from] SpawnError),
    /// The ledger did not start.
    #[error(transparent)]
    Ledger(#[from] LedgerStartError),
    /// A lane is taken.
    #[error("a network lane is in use already")]
    Lane(#[from] AcceptError),
}

/// What a foundation is made of.
pub struct FoundationParts<'a> {
    /// The chain's beginning.
    pub genesis: Genesis,
    /// A block that the chain must have.
    pub checkpoint: Option<Checkpoint>,
    /// The node's database.
    pub kv: Arc<dyn KvStore>,
    /// The ledger's memory, and when a snapshot is fetched.
    pub ledger: LedgerSettings,
    /// Keys.
    pub identity: &'a NodeIdentity,
    /// Name of the disk.
    pub store_id: Hash,
    /// The data directory.
    pub dir: PathBuf,
    /// The validator's sign-log.
    pub sign_log: PathBuf,
    /// How the network is set up.
    pub network: mesh30k_p2p::Config,
    /// Counters.
    pub metrics: Metrics,
    /// Room on the disk.
    pub disk: DiskHandle,
}

/// A running foundation.
pub struct Foundation {
    /// The network.
    pub control: Control,
    /// What it reports, until somebody takes it.
    pub events: Option<Events>,
    pub roster: SharedRoster,
    pub ledger: LedgerHandle,
    /// This node's validator number, if it was one when it started.
    pub validator: Option<NodeId>,
    /// Takes gossiped blocks.
    pub announcer: Announcer,
    /// The Raft groups of this process.
    pub groups: Arc<ProcessGroups>,
}

impl Foundation {
    /// Starts network and ledger. A validator's group runs when this returns; sectors need [`Self::groups`] later.
    ///
    /// # Errors
    /// [`FoundationError`].
    pub fn start(parts: FoundationParts<'_>) -> BoxFuture<'_, Result<Self, FoundationError>> {
        // Boxed here, the validator's Raft group is compiled with this crate, and not anew with each that starts it.
        Box::pin(Self::start_all(parts))
    }

    async fn start_all(parts: FoundationParts<'_>) -> Result<Self, FoundationError> {
        let roster = SharedRoster::default();
        let (spawner, standings) = (Some(supervisor()), roster.standings());
        let network = mesh30k_p2p::Config { spawner, standings, ..parts.network };
        let (control, events) = mesh30k_p2p::spawn(network)?;
        let kv = Arc::clone(&parts.kv);
        // Reads much: whoever asks meanwhile still gets an answer.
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
        // Nobody knows a topic before it is subscribed to; the swarm remembers it for peers to come.
        if let Err(error) = control.subscribe(lanes::TOPIC_BLOCK).await {
            tracing::warn!(%error, "blocks will come by asking only");
        }
        if let Err(error) = control.subscribe(lanes::TOPIC_EVIDENCE).await {
            tracing::warn!(%error, "evidence that others find will not come here");
        }
        let (validator, ledger) = (service.validator, service.handle.clone());
        let store_id = StoreId(parts.store_id.0);
        let groups = Arc::new(ProcessGroups::new(store_id, kv, control.clone(), roster.clone()));
        let announcer = service.run(Arc::clone(&groups)).await?;
        Ok(Self { control, events: Some(events), roster, ledger, validator, announcer, groups })
    }

    /// The Raft groups of this process, made when the node knows its number.
    ///
    /// # Errors
    /// When a lane is taken.
    pub fn groups(&self, me: NodeId) -> Result<GroupSet<RaftRuntime>, FoundationError> {
        Ok(self.groups.of(me)?)
    }
}

/// Runs the network's tasks on this runtime, each by its name.
fn supervisor() -> Spawner {
    let runtime = Handle::current();
    Spawner::new(move |name, kind, task| {
        // Frames are sent by threads of their own, too.
        let _entered = runtime.enter();
        match kind {
            TaskKind::Vital => drop(spawn_vital(name, task)),
            TaskKind::Stream => drop(spawn(name, task)),
        }
    })
}
