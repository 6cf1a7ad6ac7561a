//! The parts of the handle that a stalled, halted or forked node needs.

use std::sync::atomic::Ordering;

use mesh30k_chain_core::BranchStatus;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::TimeMs;
use mesh30k_p2p::PeerId;
use mesh30k_runtime::clock;

use super::LedgerHandle;
use crate::branch_store::BranchStore;

impl LedgerHandle {
    /// Returns the branch of a private mesh's chain that this node follows.
    #[must_use]
    pub fn branch(&self) -> &BranchStore {
        &self.0.branch
    }

    pub(crate) fn branch_status(&self) -> Result<BranchStatus, StateError> {
        let branch = self.branch().id();
        self.read(|state| {
            Ok(BranchStatus { branch, height: query::tip(state)?.height, operators: query::operators(state)?.keys })
        })
    }

    /// Returns whether `peer` is an operator of this private mesh.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn is_operator(&self, peer: &PeerId) -> Result<bool, StateError> {
        let Some(node) = self.roster().node_of(peer) else { return Ok(false) };
        self.read(|state| {
            let operators = query::operators(state)?;
            Ok(query::member(state, node)?.is_some_and(|member| operators.keys.contains(&member.account_key)))
        })
    }

    /// Returns the time since the last block became final on this node, or since the node started.
    pub(crate) fn still_ms(&self) -> u64 {
        clock::monotonic().0.saturating_sub(self.0.final_at_ms.load(Ordering::Relaxed))
    }

    /// Returns the age of the last block, by its own time or by its arrival, whichever is greater. Either alone can be
    /// misled: by a wrong system time, or by a hub that serves old blocks slowly.
    pub(crate) fn block_age_ms(&self) -> u64 {
        let block_time = self.finals().borrow().time;
        TimeMs(clock::wall_ms()).since_ms(block_time).max(self.still_ms())
    }

    /// Ends a halt after a recovery. The report is kept under another name.
    pub(crate) fn clear_halt(&self) {
        let path = &self.0.halt_path;
        if self.0.halted.swap(None).is_some()
            && let Err(error) = std::fs::rename(path, path.with_extension("json.before-recovery"))
        {
            tracing::error!(%error, path = %path.display(), "cannot rename the halt report; delete it and restart");
        }
    }
}
