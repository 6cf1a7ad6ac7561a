//! Read access to the final state: queries, blocks, the roster and proofs.

mod members;
mod proofs;

pub use proofs::StateProofError;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use mesh30k_chain_core::LedgerStore;
use mesh30k_ledger::features::upgrades::{Outdated, PendingUpgrade};
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::query;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{Hash, Height, TimeMs};
use mesh30k_runtime::clock;
use mesh30k_runtime::roster::{Roster, SharedRoster};
use tokio::sync::watch;

use crate::kept_members::KeptMembers;

/// Grace period before an outdated node stops working in its sector, in ms. It lets running events
/// finish and gives the operator time to update without an outage.
const GRACE_MS: u64 = 300_000;

/// The last final block on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FinalBlockTip {
    pub height: Height,
    pub time: TimeMs,
    pub block: Hash,
}

/// Reads the ledger at its last final block. Clones share the same state.
#[derive(Clone)]
pub struct LedgerReader(Arc<Inner>);

struct Inner {
    genesis: Genesis,
    store: LedgerStore,
    roster: SharedRoster,
    /// The data directory, where `kept_members` is saved.
    dir: PathBuf,
    kept_members: ArcSwapOption<KeptMembers>,
    supported_version: u64,
    context: ChainContext,
    finals: watch::Sender<FinalBlockTip>,
    /// Monotonic time at which the last block became final on this node. Initially the node's start
    /// time.
    final_at_ms: AtomicU64,
    complete_above: AtomicU64,
}

impl LedgerReader {
    pub(crate) fn new(
        genesis: Genesis,
        store: LedgerStore,
        roster: SharedRoster,
        dir: PathBuf,
        kept_members: Option<KeptMembers>,
        supported_version: u64,
        tip: FinalBlockTip,
    ) -> Self {
        Self(Arc::new(Inner {
            context: genesis.context(),
            finals: watch::Sender::new(tip),
            final_at_ms: AtomicU64::new(clock::monotonic().0),
            complete_above: AtomicU64::new(tip.height.0),
            kept_members: ArcSwapOption::from_pointee(kept_members),
            genesis,
            store,
            roster,
            dir,
            supported_version,
        }))
    }

    pub fn context(&self) -> ChainContext {
        self.0.context
    }

    pub fn genesis(&self) -> &Genesis {
        &self.0.genesis
    }

    /// Returns the node's data directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.0.dir
    }

    /// Returns the highest protocol version that this node supports.
    pub fn supported_version(&self) -> u64 {
        self.0.supported_version
    }

    /// Runs `read` on the state at the last final block. Commits wait until it returns, so the view
    /// is consistent.
    pub fn read<T>(&self, read: impl FnOnce(&dyn StateRead) -> T) -> T {
        self.0.store.read(read)
    }

    /// Returns the store of final blocks and indexes.
    pub fn store(&self) -> &LedgerStore {
        &self.0.store
    }

    /// Returns the roster of nodes, agents and sectors at the last final block.
    pub fn roster(&self) -> Arc<Roster> {
        self.0.roster.load()
    }

    /// Returns the live roster, with the nodes' roles and this node's hubs.
    pub fn shared_roster(&self) -> &SharedRoster {
        &self.0.roster
    }

    /// Subscribes to updates of the last final block on this node.
    pub fn finals(&self) -> watch::Receiver<FinalBlockTip> {
        self.0.finals.subscribe()
    }

    /// Returns the last final block on this node.
    pub fn tip(&self) -> FinalBlockTip {
        *self.0.finals.borrow()
    }

    /// Returns the height above which this process has published every block. Snapshot sync skips
    /// blocks and raises it.
    pub fn complete_above(&self) -> Height {
        Height(self.0.complete_above.load(Ordering::Acquire))
    }

    /// Returns the time since the last block became final on this node, or since the node started.
    pub(crate) fn still_ms(&self) -> u64 {
        clock::monotonic()
            .0
            .saturating_sub(self.0.final_at_ms.load(Ordering::Relaxed))
    }

    /// Returns the age of the last block, by its timestamp or by its arrival, whichever is greater.
    /// The first alone is wrong if the system time is wrong, and the second if a hub serves old
    /// blocks slowly.
    pub(crate) fn block_age_ms(&self) -> u64 {
        let block_time = self.tip().time;
        TimeMs(clock::wall_ms())
            .since_ms(block_time)
            .max(self.still_ms())
    }

    /// Returns whether this node of a public network is configured to download and keep every
    /// block. A member of a private mesh only stops pruning, because the few other members may all
    /// lack the old blocks.
    pub fn is_archive(&self) -> bool {
        self.store().retention_ms().is_none() && !self.genesis().kind().is_membership_closed()
    }

    /// Returns the pending upgrade, if any. An upgrade is pending after its approval until enough
    /// validators signal readiness.
    pub fn pending_upgrade(&self) -> Option<PendingUpgrade> {
        self.read(query::pending_upgrade).ok().flatten()
    }

    /// Returns the version mismatch if this node cannot follow the chain beyond its last final
    /// block.
    ///
    /// # Errors
    /// Fails if the state cannot be read. The node must not vote or accept transactions then.
    pub fn outdated(&self) -> Result<Option<Outdated>, StateError> {
        Ok(self
            .read(query::protocol)?
            .check(self.supported_version())
            .err())
    }

    /// Returns whether this node has been outdated for longer than the grace period. It should then
    /// stop hosting agents and give up any leadership role.
    pub fn is_left_behind(&self) -> bool {
        let last_block = self.tip().time;
        TimeMs(clock::wall_ms()) >= last_block.plus_ms(GRACE_MS)
            && matches!(self.outdated(), Ok(Some(_)))
    }

    /// Returns a warning if a pending upgrade needs a protocol version that this node does not
    /// support.
    pub fn upgrade_warning(&self) -> Option<String> {
        let voted = self.pending_upgrade()?.version;
        let supported = self.supported_version();
        if voted <= supported {
            return None;
        }
        Some(format!(
            "protocol version {voted} has been approved, but this node supports only up to version \
             {supported} and will stop following the chain once enough validators are ready; \
             install a newer mesh30k"
        ))
    }

    /// Publishes the tip of an installed snapshot.
    pub(crate) fn skip_to(&self, tip: FinalBlockTip) {
        self.0.complete_above.store(tip.height.0, Ordering::Release);
        self.set_tip(tip);
    }

    pub(crate) fn set_tip(&self, tip: FinalBlockTip) {
        self.0
            .final_at_ms
            .store(clock::monotonic().0, Ordering::Relaxed);
        self.0.finals.send_replace(tip);
    }
}
