//! The ledger interface that the mesh service uses. It is a trait so that the service can be tested
//! without a chain.

use mesh30k_chain::{FinalBlockTip, LedgerHandle, SubmitError};
use mesh30k_ledger::features::freeze::{FreezeBar, FreezeRecord};
use mesh30k_ledger::features::policy::Policy;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::query;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, NodeId, Scope, TimeMs, TxId};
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

    /// Returns the lowest nonce of the operators' next command for `scope`.
    fn next_command_nonce(&self, scope: Scope) -> Result<u64, StateError>;

    /// Keeps the commands that wait for a block across a restart. Blocks on disk I/O.
    fn save_commands(&self, commands: &[SignedTransaction]) -> Result<(), StateError>;

    /// Returns the commands that were saved last.
    fn saved_commands(&self) -> Result<Vec<SignedTransaction>, StateError>;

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
        self.reader().obeyed_operators()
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

    fn next_command_nonce(&self, scope: Scope) -> Result<u64, StateError> {
        self.reader()
            .read(|state| query::next_nonce(state, &AccountId::of_scope(scope)))
    }

    fn save_commands(&self, commands: &[SignedTransaction]) -> Result<(), StateError> {
        if let Some(reason) = self.disk().refusal() {
            return Err(StateError::Storage(reason));
        }
        let stored = self.reader().store().store_pending_commands(commands);
        stored.map_err(|error| StateError::Storage(error.to_string()))
    }

    fn saved_commands(&self) -> Result<Vec<SignedTransaction>, StateError> {
        let stored = self.reader().store().pending_commands();
        stored.map_err(|error| StateError::Storage(error.to_string()))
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
