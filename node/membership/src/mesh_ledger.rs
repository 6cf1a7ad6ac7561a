//! The ledger interface that the mesh service uses. It is a trait so that the service can be tested
//! without a chain.

use mesh30k_chain::{FinalBlockTip, LedgerHandle, SubmitError, TxStatus};
use mesh30k_ledger::features::freeze::{FreezeBar, FreezeRecord};
use mesh30k_ledger::features::policy::Policy;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::query;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{NodeId, TimeMs, TxId};
use tokio::sync::watch;

/// The ledger operations that the mesh service needs. All reads are at the last final block.
pub trait MeshLedger: Send + Sync + 'static {
    fn context(&self) -> ChainContext;

    /// Returns whether this node trusts the validators to set its clock.
    fn follows_mesh_time(&self) -> bool;

    /// Subscribes to final blocks. The roster is updated before each notification.
    fn finals(&self) -> watch::Receiver<FinalBlockTip>;

    /// Returns the operators, who may freeze and thaw.
    fn operators(&self) -> Result<Operators, StateError>;

    /// Returns the active freezes.
    fn freezes(&self) -> Result<Vec<FreezeRecord>, StateError>;

    /// Returns the bars that voted thaws have left.
    fn freeze_bars(&self) -> Result<Vec<FreezeBar>, StateError>;

    /// Returns the safety policy.
    fn policy(&self) -> Result<Policy, StateError>;

    /// Returns whether a transaction is in a final block, regardless of its outcome.
    fn is_recorded(&self, id: &TxId) -> Result<bool, StateError>;

    /// Returns whether a transaction was already executed. A node started from a snapshot lacks old
    /// blocks, so it checks whether the nonce was consumed instead.
    fn is_past(&self, signed: &SignedTransaction) -> Result<bool, StateError>;

    /// Returns the validators in order of preference as time source.
    fn validators(&self) -> Result<Vec<NodeId>, StateError>;

    /// Submits a transaction to the validators at the mesh time `now`.
    ///
    /// # Errors
    /// Fails if the ledger would reject the transaction or the mempool is full.
    fn submit(&self, now: TimeMs, signed: SignedTransaction) -> Result<TxId, SubmitError>;
}

impl MeshLedger for LedgerHandle {
    fn context(&self) -> ChainContext {
        self.reader().context()
    }

    fn follows_mesh_time(&self) -> bool {
        self.reader().genesis().kind().trusts_reports()
    }

    fn finals(&self) -> watch::Receiver<FinalBlockTip> {
        self.reader().finals()
    }

    fn operators(&self) -> Result<Operators, StateError> {
        self.reader().read(|state| query::operators(state))
    }

    fn freezes(&self) -> Result<Vec<FreezeRecord>, StateError> {
        self.reader().read(|state| query::freezes(state))
    }

    fn freeze_bars(&self) -> Result<Vec<FreezeBar>, StateError> {
        self.reader().read(|state| query::freeze_bars(state))
    }

    fn policy(&self) -> Result<Policy, StateError> {
        self.reader().read(|state| query::policy(state))
    }

    fn is_recorded(&self, id: &TxId) -> Result<bool, StateError> {
        Ok(matches!(
            self.transactions().status_of(id)?,
            TxStatus::Final(..)
        ))
    }

    fn is_past(&self, signed: &SignedTransaction) -> Result<bool, StateError> {
        self.transactions().is_past(signed)
    }

    fn validators(&self) -> Result<Vec<NodeId>, StateError> {
        Ok(self
            .reader()
            .read(|state| query::validator_set(state))?
            .0
            .iter()
            .map(|validator| validator.node)
            .collect())
    }

    fn submit(&self, now: TimeMs, signed: SignedTransaction) -> Result<TxId, SubmitError> {
        self.transactions().submit_at(now, signed)
    }
}
