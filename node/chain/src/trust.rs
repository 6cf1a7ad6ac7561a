//! Trust anchors: the checkpoint from the network file, and the branch that the node follows after
//! a recovery.

use std::sync::Arc;

use mesh30k_chain_core::BranchStatus;
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::finality::Header;
use mesh30k_ledger::query;
use mesh30k_ledger::state::StateError;

use crate::health::stall_diagnostics::NO_PROGRESS_MS;
use crate::reader::LedgerReader;
use crate::recovery::branch_store::BranchStore;

/// Decides which chain this node may follow, whatever the certificates say. Clones share the same
/// state.
#[derive(Clone)]
pub struct ChainTrust(Arc<Inner>);

struct Inner {
    reader: LedgerReader,
    checkpoint: Option<Checkpoint>,
    branch: BranchStore,
}

impl ChainTrust {
    pub(crate) fn new(
        reader: LedgerReader,
        checkpoint: Option<Checkpoint>,
        branch: BranchStore,
    ) -> Self {
        Self(Arc::new(Inner {
            reader,
            checkpoint,
            branch,
        }))
    }

    /// Returns the branch of the chain that this node follows.
    pub fn branch(&self) -> &BranchStore {
        &self.0.branch
    }

    pub(crate) fn branch_status(&self) -> Result<BranchStatus, StateError> {
        let branch = self.0.branch.id();
        self.0.reader.read(|state| {
            Ok(BranchStatus {
                branch,
                height: query::tip(state)?.height,
                operators: query::operators(state)?.keys,
            })
        })
    }

    pub(crate) fn checkpoint(&self) -> Option<Checkpoint> {
        self.0.checkpoint
    }

    /// Returns whether a header contradicts the trusted checkpoint or an accepted recovery,
    /// regardless of its certificate.
    pub(crate) fn contradicts_checkpoint(&self, header: &Header) -> bool {
        self.0
            .checkpoint
            .is_some_and(|checkpoint| checkpoint.check_header(header).is_err())
            || self.0.branch.drops(header)
    }

    /// Returns a warning if this node has not reached the trusted checkpoint yet. Until it has, the
    /// blocks it received could belong to a forged chain.
    pub fn checkpoint_warning(&self) -> Option<String> {
        let own = self.0.reader.tip().height;
        let wanted = self.0.checkpoint?.height;
        if own >= wanted {
            return None;
        }
        Some(format!(
            "the ledger is at block {own}, below the network's trusted checkpoint at block \
             {wanted}; if it makes no progress, peers have served a different chain: join again \
             with a new data directory"
        ))
    }

    /// Warns, in the form `problem; advice`, if this node has refused a snapshot and has received
    /// no block since.
    pub fn snapshot_warning(&self) -> Option<String> {
        let refused = self.0.branch.refused_snapshot()?;
        if refused.own_height != self.0.reader.tip().height
            || self.0.reader.still_ms() <= NO_PROGRESS_MS
        {
            return None;
        }

        let remedy = match &refused.source {
            Some(name) => format!("run `mesh30k node recover --accept {name}` if you trust {name}"),
            None => "stop this node and run `mesh30k join TOKEN` with a new token".to_owned(),
        };
        Some(format!(
            "this machine can catch up only from a snapshot that changes the members, invitations \
             or proposals, and no operator has confirmed it; start another operator, or {remedy}"
        ))
    }
}
