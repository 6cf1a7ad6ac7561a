//! Applies a restart command to a stopped node.

use mesh30k_consensus::finality::{FinalTip, HaltCause};
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::execute::{BlockError, execute};
use mesh30k_ledger::query;
use mesh30k_ledger::restart::restart;
use mesh30k_ledger::state::StateError;
use mesh30k_ledger::types::{Hash, Height, TimeMs};

use crate::restart::{RestartContext, RestartRefused, SignedRestart};
use crate::store::{FinalBlock, LedgerStore, StoredBlock};

/// An error from applying a restart command.
#[derive(Debug, thiserror::Error)]
pub enum ApplyRestartError {
    /// The command failed validation.
    #[error(transparent)]
    Refused(#[from] RestartRefused),
    /// A retained block produces a different result on this node than its voters signed.
    #[error(
        "block {height} produced result {own} on this node, but its voters signed {voted}: this node's state \
         or build is faulty; move its data directory aside and join as a new node"
    )]
    Diverged { height: Height, own: Hash, voted: Hash },
    /// A retained block cannot be executed on this node.
    #[error("cannot execute retained block {height} on this node")]
    Unexecutable {
        height: Height,
        #[source]
        source: BlockError,
    },
    /// The command starts a new chain, which requires a new genesis.
    #[error(
        "after a fork the chain cannot continue with its current genesis: export the state at block {base} \
         (`mesh30k ledger export`) and start a new network from it"
    )]
    NewChain { base: Height },
    #[error("database error")]
    Store(#[from] StoreError),
    /// The state cannot be read.
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
}

/// Validates a restart command against this node's store and applies it.
///
/// Finalises the blocks that the command retains, then writes the new validator set and round. The call is idempotent:
/// repeating it resumes an interrupted run and has no effect after a completed one.
///
/// # Errors
/// Returns an [`ApplyRestartError`]. If the command was refused, nothing has been modified.
pub fn apply_restart(
    store: &LedgerStore,
    signed: &SignedRestart,
    halted: Option<HaltCause>,
    now: TimeMs,
) -> Result<FinalTip, ApplyRestartError> {
    let (context, validators) = (query::context(store)?, query::validator_set(store)?);
    let (operators, at) = (query::operators(store)?, (query::epoch(store)?, query::tip(store)?.round));
    let here = query::tip(store)?;
    let genesis = FinalTip { height: here.height, block: here.block, commitment: Hash::ZERO, time: here.time };
    let tip = store.final_tip()?.unwrap_or(genesis);
    if store.last_restart()?.as_ref() == Some(signed) {
        return Ok(tip);
    }
    // An unknown epoch yields an empty set, for which no certificate is valid.
    let certifiers = query::validators_of(store, signed.command.base.epoch)?.unwrap_or_default();
    let node = RestartContext {
        context: &context,
        tip,
        validators: &validators,
        certifiers: &certifiers,
        at,
        operators: &operators,
        halted,
        now,
    };
    let kept = signed.check(&node)?;
    if signed.command.new_chain.is_some() {
        return Err(ApplyRestartError::NewChain { base: signed.command.base.height });
    }
    for (block, certificate) in kept.into_iter().filter(|(block, _)| block.header.height > tip.height) {
        let height = block.header.height;
        let execution = execute(store, &block).map_err(|source| ApplyRestartError::Unexecutable { height, source })?;
        let (own, voted) = (execution.commitment.hash(), certificate.commitment);
        if own != voted {
            return Err(ApplyRestartError::Diverged { height, own, voted });
        }
        let stored = StoredBlock {
            block,
            certificate,
            outcomes: execution.outcomes,
            due: execution.due,
            commitment: execution.commitment,
        };
        let (changes, transactions) = (&execution.changes, &execution.transactions);
        store.commit(&FinalBlock { stored: &stored, changes, transactions, position: None })?;
    }
    let order = &signed.command;
    let changes = restart(store, order.epoch, order.round, &order.validators)?;
    store.write_set_change(&changes, &signed.handover(&operators), Some(signed))?;
    Ok(store.final_tip()?.unwrap_or(tip))
}
