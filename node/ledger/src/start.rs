//! Bringing the ledger up: genesis, what is on disk, the validator's or the observer's loop.

use std::path::PathBuf;
use std::sync::Arc;

use mesh30k_chain::LedgerStore;
use mesh30k_config::LedgerSettings;
use mesh30k_consensus::finality::{FinalTip, SignLog, SignLogError, SignLogExpectation, VoteKey};
use mesh30k_consensus::raft::GroupError;
use mesh30k_consensus::storage::{KvStore, StoreError};
use mesh30k_keys::identity::NodeIdentity;
use mesh30k_ledger::checkpoint::{Checkpoint, CheckpointError};
use mesh30k_ledger::genesis::{Genesis, GenesisError};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Epoch, Hash, NodeId};
use mesh30k_p2p::{AcceptError, Control};
use mesh30k_runtime::disk::DiskHandle;
use mesh30k_runtime::lanes;
use mesh30k_runtime::raft::ProcessGroups;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::supervise::{spawn_restarted, spawn_vital};
use mesh30k_runtime::telemetry::Metrics;
use tokio::sync::mpsc;

use super::announcer::Announcer;
use super::epochs::Epochs;
use super::evidence::{self, EvidenceDesk};
use super::handle::{FinalBlockTip, HandleParts, LedgerHandle, halt_path};
use super::observer::{AnnouncementSink, FEED_MAX};
use super::peers::Peers;
use super::sponsor::{SponsorService, Sponsoring};
use super::submission_queue::SubmissionQueue;
use super::sync::SyncServer;
use super::{submission, submission_queue};

/// Why the ledger could not be brought up.
#[derive(Debug, thiserror::Error)]
pub enum LedgerStartError {
    /// The genesis does not hold together.
    #[error("the genesis cannot begin a chain")]
    Genesis(#[from] GenesisError),
    /// The data directory belongs to another chain.
    #[error("this data directory holds chain {found}, the network's genesis is {expected}; use another data directory")]
    OtherChain { found: Hash, expected: Hash },
    /// What is on disk is another past than the operators signed.
    #[error("this data directory holds another chain than the network file ({0}); join anew in another one")]
    OtherPast(#[from] CheckpointError),
    /// The disk of a known node was wiped or swapped.
    #[error(
        "this data directory is new, but node {node} is registered with another one (store {registered}): a node whose disk \
         was lost must not come back under its old id, for it has forgotten what it signed; restore the old directory, or \
         move its keys away and join as a new node"
    )]
    Wiped { node: NodeId, registered: Hash },
    #[error("the node's database failed")]
    Store(#[from] StoreError),
    /// State can't be read.
    #[error("the ledger's state cannot be read")]
    State(#[from] StateError),
    /// The global group can't be started.
    #[error("the validators' Raft group cannot be started")]
    Group(#[from] GroupError),
    /// A lane is taken.
    #[error("a network lane is in use already")]
    Lane(#[from] AcceptError),
    /// A file of the ledger can't be read.
    #[error("{path} can't be read")]
    File {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

/// What the ledger is made of.
pub struct LedgerParts<'a> {
    /// The chain's beginning.
    pub genesis: Genesis,
    /// A block that the chain must have.
    pub checkpoint: Option<Checkpoint>,
    /// The node's database.
    pub kv: Arc<dyn KvStore>,
    /// Its memory, and when a snapshot is fetched.
    pub settings: LedgerSettings,
    /// Keys.
    pub identity: &'a NodeIdentity,
    /// Name of the disk.
    pub store_id: Hash,
    /// The node's data directory.
    pub dir: PathBuf,
    /// The validator's sign-log.
    pub sign_log: PathBuf,
    /// The network.
    pub control: Control,
    /// Filled from the ledger.
    pub roster: SharedRoster,
    /// Counters.
    pub metrics: Metrics,
    /// Room on the disk.
    pub disk: DiskHandle,
}

/// A ledger that is ready to run.
pub struct LedgerService {
    /// For everybody else.
    pub handle: LedgerHandle,
    /// This node's validator number, if it is one now.
    pub validator: Option<NodeId>,
    sync: Arc<SyncServer>,
    door: mpsc::Receiver<submission_queue::Request>,
    epochs: Epochs,
    sponsor: SecretKey,
}

/// Reads what is on disk (or writes genesis) and prepares the loops; nothing runs before [`LedgerService::run`].
///
/// # Errors
/// [`LedgerStartError`], each with what to do.
pub fn start(parts: LedgerParts<'_>) -> Result<LedgerService, LedgerStartError> {
    let LedgerParts {
        genesis, kv, settings, identity, store_id, dir, sign_log, control, roster, metrics, disk, ..
    } = parts;
    let context = genesis.context();
    let store = LedgerStore::with_records(kv, settings.records_bytes());
    if store.take_back_import()? {
        tracing::warn!(
            "an import of a ledger was broken off here; what it wrote is taken back, and this node begins with its genesis"
        );
    }
    if query::is_initialized(&store)? {
        let found = query::context(&store)?.genesis;
        if found != context.genesis {
            return Err(LedgerStartError::OtherChain { found, expected: context.genesis });
        }
        store.prepare()?;
    } else {
        store.replace_state(&genesis.initial_changes()?, None)?;
    }
    refuse_wiped(&store, identity, store_id)?;
    parts.checkpoint.map_or(Ok(()), |checkpoint| refuse_other_past(&store, &checkpoint))?;
    let tip = query::tip(&store)?;
    let validators = query::validator_set(&store)?;
    let key = identity.validator();
    let validator = validators.0.iter().find(|one| one.key == key.public()).map(|one| one.node);
    let (submissions, door) = SubmissionQueue::new();
    let handle = LedgerHandle::new(HandleParts {
        genesis,
        checkpoint: parts.checkpoint,
        store,
        roster: roster.clone(),
        tip: FinalBlockTip { height: tip.height, time: tip.time, block: tip.block },
        halt_path: halt_path(&dir),
        evidence: EvidenceDesk::open(&dir),
        control: control.clone(),
        metrics,
        submissions,
        disk,
    });
    handle.refresh_roster();
    let sync = SyncServer::new(handle.clone(), settings.snapshot_after_blocks);
    let peers = Peers::new(roster, control.clone());
    let (feeder, feed) = mpsc::channel(FEED_MAX);
    let epochs = Epochs {
        ledger: handle.clone(),
        key,
        account: account_of(identity),
        sign_log,
        snapshot_after_blocks: settings.snapshot_after_blocks,
        peers,
        control,
        feeder,
        feed,
        votes: None,
    };
    Ok(LedgerService { handle, validator, sync, door, epochs, sponsor: identity.account() })
}

/// The node's own account.
pub fn account_of(identity: &NodeIdentity) -> mesh30k_ledger::types::AccountId {
    mesh30k_ledger::key_policy::KeyPolicy::single(identity.account().public()).account()
}

fn refuse_wiped(store: &LedgerStore, identity: &NodeIdentity, store_id: Hash) -> Result<(), LedgerStartError> {
    let Some(node) = query::node_of_account(store, &account_of(identity))? else { return Ok(()) };
    match query::node(store, node)? {
        Some(record) if record.store_id != store_id => {
            Err(LedgerStartError::Wiped { node, registered: record.store_id })
        }
        _ => Ok(()),
    }
}

/// Compares as much as is kept here: a node that began with a snapshot has no blocks before it.
fn refuse_other_past(store: &LedgerStore, checkpoint: &Checkpoint) -> Result<(), LedgerStartError> {
    for height in [checkpoint.height, query::tip(store)?.height] {
        if let Some(stored) = store.block(height)? {
            checkpoint.check_header(&stored.block.header)?;
        }
    }
    if let Some(validators) = query::validators_of(store, checkpoint.epoch)? {
        checkpoint.check_validators(checkpoint.epoch, &validators)?;
    }
    Ok(())
}

/// Opens the sign-log. A validator whose log can't be trusted follows without voting, for the reason given.
///
/// # Errors
/// Storage that fails.
pub fn open_sign_log(
    path: &std::path::Path,
    store: &LedgerStore,
    me: NodeId,
    key: &SecretKey,
    tip: &FinalTip,
) -> Result<Result<SignLog, SignLogError>, StoreError> {
    let expected = if store.has_signed()? {
        let last = store.block(tip.height)?.map(|stored| stored.certificate);
        let own = last.filter(|certificate| certificate.signatures.iter().any(|signature| signature.node == me));
        SignLogExpectation::Existing { at_least: own.map(|certificate| VoteKey::of(&certificate.vote_of(me))) }
    } else {
        SignLogExpectation::Fresh { first_epoch: Epoch(0) }
    };
    let opened = SignLog::open(path, key.public(), expected);
    match &opened {
        Ok(_) => store.mark_signed()?,
        Err(error) => tracing::error!(%error, path = %path.display(), "this validator follows without voting"),
    }
    Ok(opened)
}

impl LedgerService {
    /// Starts the loops; gives the announcer back for gossip. They end when the network closes.
    ///
    /// # Errors
    /// When the global group or a lane can't be started.
    pub async fn run(self, groups: Arc<ProcessGroups>) -> Result<Announcer, LedgerStartError> {
        let Self { handle, sync, door, epochs, sponsor: key, .. } = self;
        let control = epochs.control.clone();
        let sink = AnnouncementSink { ledger: handle.clone(), feeder: epochs.feeder.clone() };
        spawn_restarted("sync", (sync, control.accept(lanes::SYNC)?), |(sync, inbox)| Box::pin(sync.run(inbox)));
        spawn_vital("submission-queue", submission_queue::run(door, handle.clone()));
        spawn_vital("evidence", evidence::pursue(handle.clone(), key.clone()));
        let (sponsoring, asked) = Sponsoring::new();
        let sponsor = SponsorService::new(asked, handle.clone(), key);
        spawn_restarted("sponsor", sponsor, |sponsor| Box::pin(sponsor.run()));
        spawn_vital("transactions", submission::receive(control.accept(lanes::TX)?, handle.clone(), sponsoring));
        spawn_vital("forwarding", submission::forward(handle.clone(), epochs.peers.clone(), control));
        epochs.start(groups).await?;
        Ok(Announcer::new(handle, sink))
    }
}
