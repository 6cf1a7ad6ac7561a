//! Ledger startup: opens the store or writes the genesis, then starts the validator or observer
//! loop.

use std::path::PathBuf;
use std::sync::Arc;

use mesh30k_chain_core::LedgerStore;
use mesh30k_consensus::finality::{FinalTip, SignLog, SignLogError};
use mesh30k_consensus::raft::GroupError;
use mesh30k_consensus::storage::{KvStore, StoreError};
use mesh30k_home::config::LedgerSettings;
use mesh30k_home::keys::identity::NodeIdentity;
use mesh30k_ledger::checkpoint::{Checkpoint, CheckpointError};
use mesh30k_ledger::genesis::{Genesis, GenesisError};
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Hash, NodeId};
use mesh30k_p2p::{AcceptError, Control};
use mesh30k_runtime::disk::DiskHandle;
use mesh30k_runtime::lanes;
use mesh30k_runtime::private_file::FileError;
use mesh30k_runtime::raft::ProcessGroups;
use mesh30k_runtime::roster::SharedRoster;
use mesh30k_runtime::supervise::{spawn_critical, spawn_restarted};
use mesh30k_runtime::telemetry::Metrics;
use tokio::sync::mpsc;

use super::epochs::Epochs;
use super::evidence::submitter;
use super::handle::{HandleInputs, LedgerHandle};
use super::kept_members::KeptMembers;
use super::observer::{AnnouncementSink, FEED_MAX};
use super::peers::Peers;
use super::reader::{FinalBlockTip, LedgerReader};
use super::sync::SyncServer;
use super::trust::ChainTrust;
use super::{pruning, upgrade};
use crate::recovery::branch_store::BranchStore;
use crate::sync::announcer::Announcer;
use crate::transactions::sponsor::{SponsorQueue, SponsorService};
use crate::transactions::submission;
use crate::transactions::submission_queue::{self, SubmissionQueue};

/// An error from starting the ledger.
#[derive(Debug, thiserror::Error)]
pub enum LedgerStartError {
    /// The genesis is invalid.
    #[error("invalid genesis")]
    Genesis(#[from] GenesisError),
    /// The data directory belongs to another chain.
    #[error(
        "this data directory belongs to the chain with genesis {found}, but the network's genesis \
         is {expected}; use another data directory"
    )]
    OtherChain { found: Hash, expected: Hash },
    /// The stored chain contradicts the trusted checkpoint that the operators signed.
    #[error(
        "the chain in this data directory contradicts the network file's trusted checkpoint ({0}); \
         join again with a new data directory"
    )]
    CheckpointMismatch(#[from] CheckpointError),
    /// The data directory of a registered node was wiped or replaced.
    #[error(
        "this data directory is new, but node {node} is registered with a different one (store \
         {registered}): a node that lost its disk has no record of what it signed and must not \
         rejoin under its old id; restore the old directory or a backup, or move its keys aside \
         and join as a new node"
    )]
    Wiped { node: NodeId, registered: Hash },
    #[error("database error")]
    Store(#[from] StoreError),
    /// The state cannot be read.
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
    /// The global Raft group cannot be started.
    #[error("cannot start the validators' Raft group")]
    Group(#[from] GroupError),
    /// A network protocol (lane) already has a handler.
    #[error("a network lane is already in use")]
    Lane(#[from] AcceptError),
    /// The list of the members that were kept at a restore cannot be read.
    #[error(transparent)]
    KeptMembers(#[from] FileError),
    /// A ledger file cannot be read.
    #[error("cannot read {path}")]
    File {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
}

/// The inputs for starting the ledger.
pub struct LedgerParts<'a> {
    /// The chain's genesis.
    pub genesis: Genesis,
    /// A trusted checkpoint: a block that the chain must contain.
    pub checkpoint: Option<Checkpoint>,
    /// The node's database.
    pub kv: Arc<dyn KvStore>,
    /// Cache sizes and the snapshot sync threshold.
    pub settings: LedgerSettings,
    /// The node's keys.
    pub identity: &'a NodeIdentity,
    /// The unique id of this node's data store.
    pub store_id: Hash,
    /// The node's data directory.
    pub dir: PathBuf,
    /// The path of the validator's sign log.
    pub sign_log: PathBuf,
    /// The network handle.
    pub control: Control,
    /// The shared roster, which the ledger keeps up to date.
    pub roster: SharedRoster,
    /// The metrics registry.
    pub metrics: Metrics,
    /// The free disk space monitor.
    pub disk: DiskHandle,
}

/// An opened ledger whose background tasks have not started yet.
pub struct LedgerService {
    /// The handle for the rest of the node.
    pub handle: LedgerHandle,
    /// This node's id, if it is currently a validator.
    pub validator: Option<NodeId>,
    sync: Arc<SyncServer>,
    requests: mpsc::Receiver<submission_queue::Request>,
    epochs: Epochs,
    sponsor: SecretKey,
}

/// Opens the stored ledger, or writes the genesis state. No task runs until [`LedgerService::run`]
/// is called.
///
/// # Errors
/// Returns a [`LedgerStartError`] if the store is unreadable or does not match this chain or node.
pub fn start(parts: LedgerParts<'_>) -> Result<LedgerService, LedgerStartError> {
    let LedgerParts {
        genesis,
        kv,
        settings,
        identity,
        store_id,
        dir,
        sign_log,
        control,
        roster,
        metrics,
        disk,
        ..
    } = parts;

    let context = genesis.context();
    let store = open_store(kv, &settings);
    if query::is_initialized(&store)? {
        let found = query::context(&store)?.genesis;
        if found != context.genesis {
            return Err(LedgerStartError::OtherChain {
                found,
                expected: context.genesis,
            });
        }
        store.prepare()?;
    } else {
        store.replace_state(&genesis.initial_changes()?, None)?;
    }
    refuse_wiped(&store, identity, store_id)?;

    let branch = BranchStore::open(&dir);
    let checkpoint = parts
        .checkpoint
        .filter(|checkpoint| Some(checkpoint.block) != branch.record().undone_checkpoint);
    if let Some(checkpoint) = &checkpoint {
        check_against_checkpoint(&store, checkpoint)?;
    }

    let tip = query::tip(&store)?;
    let validators = query::validator_set(&store)?;
    let key = identity.validator();
    let validator = validators
        .0
        .iter()
        .find(|one| one.key == key.public())
        .map(|one| one.node);
    branch.adopt_applied(&store)?;

    let (submissions, requests) = SubmissionQueue::new();
    let tip = FinalBlockTip {
        height: tip.height,
        time: tip.time,
        block: tip.block,
    };
    let reader = LedgerReader::new(
        genesis,
        store,
        roster.clone(),
        dir.clone(),
        KeptMembers::load(&dir)?,
        settings.supported_version(),
        tip,
    );
    let trust = ChainTrust::new(reader.clone(), checkpoint, branch);
    let handle = LedgerHandle::new(HandleInputs {
        reader,
        trust,
        dir: &dir,
        control: control.clone(),
        metrics,
        submissions,
        disk,
        account_key: identity.account(),
        validator_key: identity.validator(),
    });
    handle.replication().refresh_roster();

    let sync = SyncServer::new(handle.clone(), settings.snapshot_after_blocks);
    let peers = Peers::new(roster, control.clone());
    peers.follow(validators);
    let (feeder, feed) = mpsc::channel(FEED_MAX);
    let epochs = Epochs {
        ledger: handle.clone(),
        key,
        account: account_of(identity),
        account_key: identity.account(),
        dir,
        sign_log,
        was_fenced: false,
        snapshot_after_blocks: settings.snapshot_after_blocks,
        peers,
        control,
        feeder,
        feed,
        votes: None,
    };

    Ok(LedgerService {
        handle,
        validator,
        sync,
        requests,
        epochs,
        sponsor: identity.account(),
    })
}

fn open_store(kv: Arc<dyn KvStore>, settings: &LedgerSettings) -> LedgerStore {
    LedgerStore::with_records(kv, settings.records_bytes())
        .with_retention(settings.retention_ms())
        .with_retained_bytes(settings.retention_mib.saturating_mul(1 << 20))
        // All nodes prune, so each keeps the blocks that follow the snapshot that it serves.
        .with_retained_blocks(settings.snapshot_after_blocks)
}

/// Returns the id of the node's own account.
pub fn account_of(identity: &NodeIdentity) -> mesh30k_ledger::types::AccountId {
    mesh30k_ledger::key_policy::KeyPolicy::single(identity.account().public()).account()
}

fn refuse_wiped(
    store: &LedgerStore,
    identity: &NodeIdentity,
    store_id: Hash,
) -> Result<(), LedgerStartError> {
    let Some(node) = query::node_of_account(store, &account_of(identity))? else {
        return Ok(());
    };
    match query::node(store, node)? {
        Some(record) if record.store_id != store_id => Err(LedgerStartError::Wiped {
            node,
            registered: record.store_id,
        }),
        _ => Ok(()),
    }
}

/// Checks the stored chain against the trusted checkpoint. Missing blocks are skipped, because a
/// node that started from a snapshot lacks the earlier ones.
fn check_against_checkpoint(
    store: &LedgerStore,
    checkpoint: &Checkpoint,
) -> Result<(), LedgerStartError> {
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

/// Opens the sign log. An inner `Err` means that the log cannot be trusted, so the validator must
/// follow the chain without voting.
///
/// # Errors
/// The outer result fails on a storage error.
pub fn open_sign_log(
    path: &std::path::Path,
    store: &LedgerStore,
    me: NodeId,
    key: &SecretKey,
    tip: &FinalTip,
) -> Result<Result<SignLog, SignLogError>, StoreError> {
    let expected = store.expected_sign_log(me, tip)?;
    let opened = SignLog::open(path, key.public(), expected);
    match &opened {
        Ok(_) => store.mark_signed()?,
        Err(error) => {
            tracing::error!(%error, path = %path.display(), "cannot use the sign log; this \
                validator follows the chain without voting")
        }
    }
    Ok(opened)
}

impl LedgerService {
    /// Starts the background tasks, which run until the network shuts down. Returns the handler for
    /// gossiped blocks.
    ///
    /// # Errors
    /// Fails if the global Raft group or a lane cannot be started.
    pub async fn run(self, groups: Arc<ProcessGroups>) -> Result<Announcer, LedgerStartError> {
        let Self {
            handle,
            sync,
            requests,
            epochs,
            sponsor: key,
            ..
        } = self;
        let control = epochs.control.clone();
        let sink = AnnouncementSink {
            ledger: handle.clone(),
            feeder: epochs.feeder.clone(),
        };

        spawn_restarted(
            "sync",
            (sync, control.accept(lanes::SYNC)?),
            |(sync, inbox)| Box::pin(sync.run(inbox)),
        );
        spawn_critical(
            "submission-queue",
            submission_queue::run(requests, handle.clone()),
        );
        spawn_critical(
            "evidence",
            submitter::run(handle.evidence().clone(), handle.role().clone()),
        );
        spawn_restarted("upgrades", handle.clone(), |ledger| {
            Box::pin(upgrade::watch(ledger))
        });
        if let Some(retention_ms) = handle.reader().store().retention_ms() {
            spawn_restarted("pruning", handle.clone(), move |ledger| {
                Box::pin(pruning::run(ledger, retention_ms))
            });
        }

        let (sponsoring, sponsor_requests) = SponsorQueue::new();
        let sponsor = SponsorService::new(sponsor_requests, handle.clone(), key);
        spawn_restarted("sponsor", sponsor, |sponsor| Box::pin(sponsor.run()));
        spawn_critical(
            "transactions",
            submission::receive(control.accept(lanes::TX)?, handle.clone(), sponsoring),
        );
        spawn_critical(
            "forwarding",
            submission::forward(handle.clone(), epochs.peers.clone()),
        );

        epochs.start(groups).await?;
        Ok(Announcer::new(handle.reader().clone(), sink))
    }
}
