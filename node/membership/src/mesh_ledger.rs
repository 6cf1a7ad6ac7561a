//! The ledger interface that the mesh service uses. It is a trait so that the service can be tested
//! without a chain.

use std::collections::BTreeMap;

use mesh30k_chain::{FinalBlockTip, LedgerHandle, SubmitError};
use mesh30k_ledger::features::freeze::{FreezeBar, FreezeRecord};
use mesh30k_ledger::features::policy::Policy;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::query;
use mesh30k_ledger::signing::ChainContext;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::transaction::SignedTransaction;
use mesh30k_ledger::types::{AccountId, NodeId, Scope, SectorId, TimeMs, TxId};
use tokio::sync::watch;

/// The ledger's freezes and safety policy, and the rules for new commands, all at one block.
pub struct SafetyState {
    pub freezes: Vec<FreezeRecord>,
    pub policy: Policy,
    pub rules: CommandRules,
}

/// Everything that decides whether a freeze or thaw is valid.
pub struct CommandRules {
    pub operators: Operators,
    /// The periods in which voted thaws forbid new freezes.
    pub bars: Vec<FreezeBar>,
    /// The lowest nonce of the next command, for each scope that has had one.
    pub next_nonces: BTreeMap<Scope, u64>,
}

impl SafetyState {
    pub(crate) fn read(state: &dyn StateRead) -> Result<Self, StateError> {
        Ok(Self {
            freezes: query::freezes(state)?,
            policy: query::policy(state)?,
            rules: CommandRules {
                operators: query::operators(state)?,
                bars: query::freeze_bars(state)?,
                next_nonces: next_nonces(state)?,
            },
        })
    }
}

impl CommandRules {
    pub(crate) fn next_nonce(&self, scope: Scope) -> u64 {
        self.next_nonces.get(&scope).copied().unwrap_or(0)
    }
}

fn next_nonces(state: &dyn StateRead) -> Result<BTreeMap<Scope, u64>, StateError> {
    // The keys of all scopes' accounts are equal up to the kind of scope.
    let global = query::account_key(&AccountId::of_scope(Scope::Global));
    let sector = query::account_key(&AccountId::of_scope(Scope::Sector(SectorId(0))));
    let prefix: Vec<u8> = global
        .into_iter()
        .zip(sector)
        .map_while(|(left, right)| (left == right).then_some(left))
        .collect();

    let mut nonces = BTreeMap::new();
    for (key, _) in state.scan(&prefix, &[], usize::MAX)? {
        if let Some(account) = key.last_chunk().copied().map(AccountId)
            && let Some(scope) = account.scope()
        {
            nonces.insert(scope, query::next_nonce(state, &account)?);
        }
    }
    Ok(nonces)
}

/// The ledger operations that the mesh service needs. All reads are at the last final block.
pub trait MeshLedger: Send + Sync + 'static {
    fn context(&self) -> ChainContext;

    /// Returns whether this node trusts the validators to set its clock.
    fn follows_mesh_time(&self) -> bool;

    /// Subscribes to final blocks. The roster is updated before each notification.
    fn finals(&self) -> watch::Receiver<FinalBlockTip>;

    /// Returns the operators, who may freeze and thaw.
    fn operators(&self) -> Result<Operators, StateError>;

    /// Reads the freezes, the safety policy and the command rules. Blocks on disk I/O.
    fn safety_state(&self) -> Result<SafetyState, StateError>;

    /// Saves the commands that are not in a block yet, so that they survive a restart. Blocks on
    /// disk I/O.
    fn save_commands(&self, commands: &[SignedTransaction]) -> Result<(), StateError>;

    /// Returns the commands that were saved last.
    fn saved_commands(&self) -> Result<Vec<SignedTransaction>, StateError>;

    /// Returns the validators in order of preference as time source.
    fn validators(&self) -> Result<Vec<NodeId>, StateError>;

    /// Returns the leader of the validators. Only a validator knows it.
    fn leader(&self) -> Option<NodeId>;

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

    fn safety_state(&self) -> Result<SafetyState, StateError> {
        let mut safety = self.reader().read(SafetyState::read)?;
        safety.rules.operators = self.reader().without_refused(safety.rules.operators)?;
        Ok(safety)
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

    fn leader(&self) -> Option<NodeId> {
        self.health().leader()
    }

    fn submit(&self, now: TimeMs, signed: SignedTransaction) -> Result<TxId, SubmitError> {
        self.transactions().submit_at(now, signed)
    }
}
