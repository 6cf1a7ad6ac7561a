//! The ledger's interface to the rest of the node.

mod checkpoint;
pub(crate) mod evidence;
mod evidence_gossip;
mod intake;
mod member_gate;
mod offenders;
mod proofs;
mod recovery;
mod replay;
mod stall;
mod waiting;
mod wallet;

pub(crate) use intake::Origin;
pub use intake::SubmitError;
pub use proofs::StateProofError;
pub use wallet::{Executed, NodeWallet, NonceReservation, VALIDITY_MS, WalletError};

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use mesh30k_chain_core::{LedgerStore, MemberRates, Mempool, SharedCore, SignatureCache, StoredBlock};
use mesh30k_consensus::finality::HaltReport;
use mesh30k_consensus::raft::Group;
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::codec::encode;
use mesh30k_ledger::features::topology::TopologyChanges;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::keys::SecretKey;
use mesh30k_ledger::outcome::{DueEvent, Outcome};
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::{ChangeSet, StateError, StateRead};
use mesh30k_ledger::types::{Hash, Height, NodeId, TimeMs, TxId};
use mesh30k_p2p::Control;
use mesh30k_runtime::disk::DiskHandle;
use mesh30k_runtime::raft::RaftRuntime;
use mesh30k_runtime::roster::{Roster, SharedRoster};
use mesh30k_runtime::telemetry::Metrics;
use mesh30k_runtime::{clock, lanes};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use self::wallet::WalletState;
use super::branch_store::BranchStore;
use super::evidence::EvidenceStore;
use super::halt;
use super::missed_votes::MissedVoteTracker;
use super::recent::RecentFinals;
use super::submission::Outbox;
use super::submission_queue::SubmissionQueue;
use super::wire::{ANNOUNCED_BLOCK_BYTES_MAX, ANNOUNCED_BLOCK_TRANSACTIONS_MAX, Announcement};

/// The last final block on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FinalBlockTip {
    pub height: Height,
    pub time: TimeMs,
    pub block: Hash,
}

/// The status of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant, reason = "a status is returned one at a time and never stored in bulk")]
pub enum TxStatus {
    /// The transaction is not known to this node.
    Unknown,
    /// The transaction is in the mempool until it is included in a block or expires.
    Accepted,
    /// The transaction's block is durably committed by Raft but not yet certified.
    Ordered(Height),
    /// The transaction is in a certified block, with this outcome.
    Final(Height, Outcome),
}

/// The current status of the chain on this node.
#[derive(Clone, Debug)]
pub struct ChainStatus {
    /// The last final block.
    pub tip: FinalBlockTip,
    /// The height of the last committed block known to this node.
    pub ordered_height: Height,
    /// Whether this node votes on blocks.
    pub is_validator: bool,
    /// The leader of the global Raft group, if known.
    pub leader: Option<NodeId>,
    /// The reason for the halt, if the chain is halted.
    pub halted: Option<String>,
    /// The number of transactions in the mempool.
    pub pool: usize,
}

/// The parts of a handle that exist only on a validator.
pub(crate) struct ValidatorSide {
    pub(crate) shared: Arc<SharedCore>,
    pub(crate) group: Group<RaftRuntime>,
    pub(crate) vote_tracker: Mutex<MissedVoteTracker>,
}

struct Inner {
    context: ChainContext,
    genesis: Genesis,
    checkpoint: Option<Checkpoint>,
    branch: BranchStore,
    store: LedgerStore,
    roster: SharedRoster,
    signatures: Arc<SignatureCache>,
    pool: Mutex<Mempool>,
    member_rates: Mutex<MemberRates>,
    pool_changed: Notify,
    submissions: SubmissionQueue,
    outbox: Outbox,
    outbox_filled: Notify,
    recent: RecentFinals,
    /// The proposer of the last final block, which is probably the current leader.
    proposer: AtomicU64,
    finals: watch::Sender<FinalBlockTip>,
    /// Monotonic time at which the last block became final on this node. Initially the node's start time.
    final_at_ms: AtomicU64,
    height_at_start: Height,
    /// This process has published every block above this height. Snapshot sync skips blocks and raises it.
    complete_above: AtomicU64,
    wallet: WalletState,
    halted: ArcSwapOption<String>,
    /// The reason why this validator stopped signing, or `None` if it has not stopped.
    silent: ArcSwapOption<String>,
    halt_path: PathBuf,
    evidence: EvidenceStore,
    validator: ArcSwapOption<ValidatorSide>,
    control: Control,
    metrics: Metrics,
    disk: DiskHandle,
    supported_version: u64,
}

/// A cloneable handle to this node's ledger, for reading state and submitting transactions.
#[derive(Clone)]
pub struct LedgerHandle(Arc<Inner>, NodeWallet);

/// The inputs for creating a [`LedgerHandle`].
pub(crate) struct HandleParts {
    pub(crate) genesis: Genesis,
    pub(crate) checkpoint: Option<Checkpoint>,
    pub(crate) branch: BranchStore,
    pub(crate) store: LedgerStore,
    pub(crate) roster: SharedRoster,
    pub(crate) tip: FinalBlockTip,
    pub(crate) halt_path: PathBuf,
    pub(crate) evidence: EvidenceStore,
    pub(crate) control: Control,
    pub(crate) metrics: Metrics,
    pub(crate) submissions: SubmissionQueue,
    pub(crate) disk: DiskHandle,
    pub(crate) supported_version: u64,
    /// The key of the node's account.
    pub(crate) account_key: SecretKey,
    pub(crate) validator_key: SecretKey,
}

impl LedgerHandle {
    pub(crate) fn new(parts: HandleParts) -> Self {
        let inner = Arc::new(Inner {
            context: parts.genesis.context(),
            genesis: parts.genesis,
            checkpoint: parts.checkpoint,
            branch: parts.branch,
            store: parts.store,
            roster: parts.roster,
            signatures: Arc::new(SignatureCache::default()),
            pool: Mutex::new(Mempool::default()),
            member_rates: Mutex::default(),
            pool_changed: Notify::new(),
            submissions: parts.submissions,
            outbox: Outbox::default(),
            outbox_filled: Notify::new(),
            recent: RecentFinals::default(),
            proposer: AtomicU64::new(0),
            finals: watch::Sender::new(parts.tip),
            height_at_start: parts.tip.height,
            complete_above: AtomicU64::new(parts.tip.height.0),
            wallet: WalletState::new(parts.account_key, parts.validator_key),
            final_at_ms: AtomicU64::new(clock::monotonic().0),
            halted: ArcSwapOption::empty(),
            silent: ArcSwapOption::empty(),
            halt_path: parts.halt_path,
            evidence: parts.evidence,
            validator: ArcSwapOption::empty(),
            control: parts.control,
            metrics: parts.metrics,
            disk: parts.disk,
            supported_version: parts.supported_version,
        });
        Self(Arc::clone(&inner), NodeWallet(inner))
    }

    /// Returns the wallet of the node's own account.
    #[must_use]
    pub const fn wallet(&self) -> &NodeWallet {
        &self.1
    }

    #[must_use]
    pub fn context(&self) -> ChainContext {
        self.0.context
    }

    #[must_use]
    pub fn genesis(&self) -> &Genesis {
        &self.0.genesis
    }

    /// Returns the highest protocol version that this node supports.
    #[must_use]
    pub fn supported_version(&self) -> u64 {
        self.0.supported_version
    }

    /// Runs `read` on the state at the last final block. Commits wait until it returns, so the view is consistent.
    pub fn read<T>(&self, read: impl FnOnce(&dyn StateRead) -> T) -> T {
        let _reading = self.0.store.reading();
        read(&self.0.store)
    }

    /// Returns the store of final blocks and indexes.
    #[must_use]
    pub fn store(&self) -> &LedgerStore {
        &self.0.store
    }

    /// Returns the roster of nodes, agents and sectors at the last final block.
    #[must_use]
    pub fn roster(&self) -> Arc<Roster> {
        self.0.roster.load()
    }

    /// Returns the live roster, with the nodes' roles and this node's hubs.
    #[must_use]
    pub fn shared_roster(&self) -> &SharedRoster {
        &self.0.roster
    }

    /// Returns the status of a transaction.
    ///
    /// # Errors
    /// Fails on a storage error.
    pub fn status_of(&self, id: &TxId) -> Result<TxStatus, StateError> {
        if let Some((height, outcome)) = self.0.recent.get(id) {
            return Ok(TxStatus::Final(height, outcome));
        }
        let failed = |error: mesh30k_consensus::storage::StoreError| StateError::Storage(error.to_string());
        if let Some((height, index)) = self.0.store.transaction(id).map_err(failed)?
            && let Some((_, outcome)) = self.0.store.executed(height, index).map_err(failed)?
        {
            return Ok(TxStatus::Final(height, outcome));
        }
        if let Some(height) = self.validator().and_then(|side| side.shared.core().ordered(id)) {
            return Ok(TxStatus::Ordered(height));
        }
        Ok(if self.pool().contains(id) { TxStatus::Accepted } else { TxStatus::Unknown })
    }

    /// Subscribes to updates of the last final block on this node.
    #[must_use]
    pub fn finals(&self) -> watch::Receiver<FinalBlockTip> {
        self.0.finals.subscribe()
    }

    /// Returns the current status of the chain.
    #[must_use]
    pub fn chain_status(&self) -> ChainStatus {
        let tip = *self.0.finals.borrow();
        let side = self.validator();
        ChainStatus {
            tip,
            ordered_height: side.as_ref().map_or(tip.height, |side| side.shared.core().tip_header().0),
            is_validator: side.is_some(),
            leader: side.as_ref().and_then(|side| side.group.leader()).map(NodeId),
            halted: self.halted(),
            pool: self.pool().len(),
        }
    }

    /// Returns the reason for the halt, if the chain is halted.
    #[must_use]
    pub fn halted(&self) -> Option<String> {
        self.0.halted.load_full().map(|reason| reason.as_ref().clone())
    }

    /// Returns a diagnostic message if this validator has stopped signing. The chain continues without this validator,
    /// so the problem could otherwise go unnoticed until a quorum needs its vote.
    #[must_use]
    pub fn silent(&self) -> Option<String> {
        let reason = self.0.silent.load_full()?;
        if matches!(self.store().fence(), Ok(Some(_))) {
            return Some(reason.to_string());
        }
        let vote =
            ". To sign again, it needs a vote that assigns a new key to its seat (`mesh30k gov propose validator`)";
        let restart = ". To sign again, stop it and run `mesh30k join`";
        let remedy = if self.genesis().kind().is_private() { restart } else { vote };
        let advice = "If a copy of it is running elsewhere, stop one of the two";
        Some(format!("this validator signs no blocks: {reason}. {advice}{remedy}"))
    }

    pub(crate) fn set_silent(&self, reason: Option<&str>) {
        self.0.metrics.conduct.silent.set(i64::from(reason.is_some()));
        self.0.silent.store(reason.map(|reason| Arc::new(reason.to_owned())));
    }

    pub(crate) fn set_halted(&self, report: &HaltReport) {
        self.0.halted.store(Some(Arc::new(report.sentence.clone())));
    }

    /// Persists the halt report and its evidence, and stops accepting transactions.
    pub(crate) fn halt(&self, report: &HaltReport) {
        halt::write(&self.0.halt_path, report);
        for evidence in report.evidence() {
            self.keep_evidence(&evidence);
        }
        self.set_halted(report);
    }

    pub(crate) fn control(&self) -> &Control {
        &self.0.control
    }

    pub(crate) fn evidence_store(&self) -> &EvidenceStore {
        &self.0.evidence
    }

    pub(crate) fn halt_path(&self) -> PathBuf {
        self.0.halt_path.clone()
    }

    /// Returns the free disk space monitor.
    #[must_use]
    pub fn disk(&self) -> &DiskHandle {
        &self.0.disk
    }

    /// Sets the validator core's read-only mode. Has no effect on an observer, which checks [`Self::disk`] itself.
    pub fn set_read_only(&self, read_only: bool) {
        if let Some(side) = self.validator() {
            side.shared.core().set_read_only(read_only);
            side.shared.wake();
        }
    }

    /// Sets this node's role for the new epoch. `None` means that it is not a validator.
    pub(crate) fn set_validator(&self, side: Option<ValidatorSide>) {
        if let Some(side) = &side {
            side.shared.core().set_read_only(self.disk().is_read_only());
        }
        self.0.validator.store(side.map(Arc::new));
    }

    pub(crate) fn validator(&self) -> Option<Arc<ValidatorSide>> {
        self.0.validator.load_full()
    }

    pub(crate) fn signatures(&self) -> &Arc<SignatureCache> {
        &self.0.signatures
    }

    pub(crate) fn shared_pool(&self) -> &Mutex<Mempool> {
        &self.0.pool
    }

    pub(crate) fn pool(&self) -> MutexGuard<'_, Mempool> {
        self.0.pool.lock()
    }

    /// Waits until a transaction is added to the mempool.
    pub(crate) async fn pool_changed(&self) {
        self.0.pool_changed.notified().await;
    }

    /// Waits until a transaction is added to the outbox.
    pub(crate) async fn outbox_filled(&self) {
        self.0.outbox_filled.notified().await;
    }

    /// Returns the queue of transactions that have not been forwarded to a validator yet.
    pub(crate) fn outbox(&self) -> &Outbox {
        &self.0.outbox
    }

    /// Returns this node's best guess at the leader of the global Raft group.
    pub(crate) fn likely_leader(&self) -> Option<NodeId> {
        let proposer = NodeId(self.0.proposer.load(Ordering::Relaxed));
        match self.validator() {
            Some(side) => side.group.leader().map(NodeId),
            None => (proposer != NodeId(0)).then_some(proposer),
        }
    }

    pub fn metrics(&self) -> &Metrics {
        &self.0.metrics
    }

    /// Publishes a newly final block: updates the mempool, roster and metrics, and notifies waiters. If `announce` is
    /// set, also gossips the block.
    pub(crate) fn publish(&self, stored: &StoredBlock, changes: &ChangeSet, transactions: &[TxId], announce: bool) {
        self.advance_pool(stored);
        self.0.recent.keep(stored.block.header.height, transactions, &stored.outcomes);
        self.0.proposer.store(stored.block.header.proposer.0, Ordering::Relaxed);
        self.follow_topology(changes);
        let header = stored.block.header;
        if announce {
            self.announce(stored);
        }
        self.0.metrics.blocks_final.inc();
        self.0.metrics.transactions_final.inc_by(transactions.len() as u64);
        self.0.metrics.final_height.set(i64::try_from(header.height.0).unwrap_or(i64::MAX));
        for failed in stored.due.iter().filter(|event| matches!(event, DueEvent::Failed { .. })) {
            self.0.metrics.due_failed.inc();
            tracing::error!(height = %header.height, ?failed, "scheduled ledger action failed and was skipped on all nodes; this is a bug");
        }
        self.0.metrics.pool_transactions.set(i64::try_from(self.pool().len()).unwrap_or(i64::MAX));
        self.set_tip(FinalBlockTip { height: header.height, time: header.time, block: header.id() });
    }

    /// Applies the topology changes of a final block to the roster.
    fn follow_topology(&self, changes: &ChangeSet) {
        match TopologyChanges::of(changes) {
            Ok(changes) if changes.is_empty() => {}
            Ok(changes) => {
                self.0.roster.store(self.roster().with(&changes));
                if !changes.nodes.is_empty() || !changes.removed_nodes.is_empty() {
                    self.set_members();
                }
            }
            Err(error) => tracing::error!(%error, "cannot decode the topology changes of a block"),
        }
    }

    /// Rebuilds the roster from the state, at startup or after a snapshot sync.
    pub(crate) fn refresh_roster(&self) {
        match self.read(Roster::read) {
            Ok(roster) => {
                self.0.roster.store(roster);
                self.set_members();
            }
            Err(error) => tracing::error!(%error, "cannot read the topology from the ledger state"),
        }
    }

    /// Gives the network all members of a private mesh. The roster must already be stored, because the network then
    /// classifies its peers again.
    fn set_members(&self) {
        let control = &self.0.control;
        let roster = self.roster();
        if control.is_private() {
            control.set_members(roster.nodes.values().map(|node| (node.peer, node.addresses().collect())).collect());
        }
    }

    /// Publishes the tip of an installed snapshot.
    pub(crate) fn skip_to(&self, tip: FinalBlockTip) {
        self.0.complete_above.store(tip.height.0, Ordering::Release);
        self.set_tip(tip);
    }

    fn set_tip(&self, tip: FinalBlockTip) {
        self.0.final_at_ms.store(clock::monotonic().0, Ordering::Relaxed);
        self.0.finals.send_replace(tip);
    }

    fn advance_pool(&self, stored: &StoredBlock) {
        let mut pool = self.pool();
        // A transaction in a block consumes its nonce even if it fails.
        for signed in &stored.block.transactions {
            pool.advance(&signed.tx.account, signed.tx.nonce.saturating_add(1));
        }
        pool.expire(stored.block.header.time);
    }

    fn announce(&self, stored: &StoredBlock) {
        let is_short = stored.block.transactions.len() <= ANNOUNCED_BLOCK_TRANSACTIONS_MAX;
        let is_small = is_short && encode(&stored.block).len() <= ANNOUNCED_BLOCK_BYTES_MAX;
        let announcement = Announcement {
            header: stored.block.header,
            certificate: stored.certificate.clone(),
            block: is_small.then(|| stored.block.clone()),
        };
        // Publishing fails without subscribers or when the queue is full. Observers fetch the blocks they miss.
        let _ = self.0.control.publish(lanes::TOPIC_BLOCK, Bytes::from(encode(&announcement)));
    }
}

/// Returns the path of the halt report.
pub fn halt_path(dir: &Path) -> PathBuf {
    dir.join("halted.json")
}
