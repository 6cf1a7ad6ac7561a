//! Prepares and applies a restart command on a stopped node.

use std::sync::Arc;

use mesh30k_consensus::finality::{FinalTip, HaltCause};
use mesh30k_consensus::storage::StoreError;
use mesh30k_ledger::execute::{BlockError, execute};
use mesh30k_ledger::operators_proof::OperatorsProof;
use mesh30k_ledger::query;
use mesh30k_ledger::restart::restart;
use mesh30k_ledger::state::{Overlay, StateError};
use mesh30k_ledger::types::{Hash, Height, TimeMs};

use super::alone::final_block;
use crate::restart::{Restart, RestartContext, RestartRefused, SignedRestart};
use crate::store::{LedgerStore, StoredBlock};
use crate::validator::core::Finalized;

/// An error from preparing or applying a restart command.
#[derive(Debug, thiserror::Error)]
pub enum ApplyRestartError {
    /// The command failed validation.
    #[error(transparent)]
    Refused(#[from] RestartRefused),
    /// A retained block produces a different result on this node than its voters signed.
    #[error(
        "block {height} produced result {own} on this node, but its voters signed {voted}: this \
         node's state or build is faulty; move its data directory aside and join as a new node"
    )]
    Diverged {
        height: Height,
        own: Hash,
        voted: Hash,
    },
    /// A retained block cannot be executed on this node.
    #[error("cannot execute retained block {height} on this node")]
    Unexecutable {
        height: Height,
        #[source]
        source: BlockError,
    },
    /// The command starts a new chain, which requires a new genesis.
    #[error(
        "after a fork the chain cannot continue with its current genesis: export the state at \
         block {base} (`mesh30k node export`) and start a new network from it"
    )]
    NewChain { base: Height },
    /// The node cannot prove who the operators were after the base block.
    #[error(
        "this node is at block {own} and does not have the certified state of block {base}; build \
         the command on the validator whose statement has the highest final block"
    )]
    NoBaseState { base: Height, own: Height },
    #[error("database error")]
    Store(#[from] StoreError),
    /// The state cannot be read.
    #[error("cannot read the ledger state")]
    State(#[from] StateError),
}

impl SignedRestart {
    /// Adds the proof of the operators to a command, so that they can sign it. If the node is
    /// behind the base block, it executes the missing blocks from the statements in memory. The
    /// store is not modified.
    ///
    /// # Errors
    /// Fails if the node is past the base block or cannot reach it, or on a storage error.
    pub fn unsigned(store: &LedgerStore, command: Restart) -> Result<Self, ApplyRestartError> {
        let tip = query::tip(store)?;
        let base = command.base.height;
        let mut state = Overlay::new(store.clone());
        let mut commitment = store
            .certified_state(base)?
            .map(|(_, commitment)| commitment);

        for (block, _) in command.lacking((tip.height, tip.block))? {
            let height = block.header.height;
            let execution = execute(&state, &block)
                .map_err(|source| ApplyRestartError::Unexecutable { height, source })?;
            commitment = Some(execution.commitment);
            state.push(Arc::new(execution.changes));
        }

        if base == tip.height {
            state = store.provable_state()?;
        }
        let built = commitment
            .map(|commitment| OperatorsProof::build(&state, commitment))
            .transpose()?;
        // An earlier restart from the same block has changed the state root, but its proof still
        // holds.
        let earlier = store.last_restart()?.map(|signed| signed.operators);
        let operators = built
            .into_iter()
            .chain(earlier)
            .find(|proof| proof.verify(&command.base).is_some());
        let operators = operators.ok_or(ApplyRestartError::NoBaseState {
            base,
            own: tip.height,
        })?;

        Ok(Self {
            command,
            operators,
            signatures: Vec::new(),
        })
    }
}

/// Validates a restart command against this node's store and applies it.
///
/// Finalises the blocks that the command retains, then writes the new validator set and round. The
/// call is idempotent: repeating it resumes an interrupted run and has no effect after a completed
/// one.
///
/// # Errors
/// Returns an [`ApplyRestartError`]. Unless the database has failed, nothing has been modified.
pub fn apply_restart(
    store: &LedgerStore,
    signed: &SignedRestart,
    halted: Option<HaltCause>,
    now: TimeMs,
) -> Result<FinalTip, ApplyRestartError> {
    if store.last_restart()?.as_ref() != Some(signed) {
        for finalized in dry_run(store, signed, halted, now, Signatures::Required)? {
            store.commit(&final_block(&finalized))?;
        }
        let order = &signed.command;
        let changes = restart(store, order.epoch, order.round, &order.validators)?;
        store.write_set_change(&changes, &signed.handover(), Some(signed))?;
    }
    tip_of(store)
}

/// Fails if [`apply_restart`] would refuse this command once it is signed. Changes nothing.
pub fn check_restart(
    store: &LedgerStore,
    unsigned: &SignedRestart,
    halted: Option<HaltCause>,
    now: TimeMs,
) -> Result<(), ApplyRestartError> {
    dry_run(store, unsigned, halted, now, Signatures::Pending).map(drop)
}

#[derive(Clone, Copy)]
enum Signatures {
    Required,
    Pending,
}

fn tip_of(store: &LedgerStore) -> Result<FinalTip, ApplyRestartError> {
    let tip = query::tip(store)?;
    Ok(store.final_tip()?.unwrap_or(FinalTip {
        height: tip.height,
        block: tip.block,
        commitment: Hash::ZERO,
        time: tip.time,
    }))
}

/// Validates a command, and executes the blocks that it makes final in memory.
fn dry_run(
    store: &LedgerStore,
    signed: &SignedRestart,
    halted: Option<HaltCause>,
    now: TimeMs,
    signatures: Signatures,
) -> Result<Vec<Finalized>, ApplyRestartError> {
    let context = query::context(store)?;
    let validators = query::validator_set(store)?;
    let at = (query::epoch(store)?, query::tip(store)?.round);
    let tip = tip_of(store)?;
    // An unknown epoch yields an empty set, for which no certificate is valid.
    let certifiers = query::validators_of(store, signed.command.base.epoch)?.unwrap_or_default();
    let node = RestartContext {
        context: &context,
        tip,
        validators: &validators,
        certifiers: &certifiers,
        at,
        halted,
        now,
    };

    let retained = match signatures {
        Signatures::Required => signed.check(&node)?,
        Signatures::Pending => signed.check_content(&node)?,
    };
    if signed.command.new_chain.is_some() {
        return Err(ApplyRestartError::NewChain {
            base: signed.command.base.height,
        });
    }

    let mut state = Overlay::new(store.clone());
    let mut executed = Vec::new();
    for (block, certificate) in retained
        .into_iter()
        .filter(|(block, _)| block.header.height > tip.height)
    {
        let height = block.header.height;
        let execution = execute(&state, &block)
            .map_err(|source| ApplyRestartError::Unexecutable { height, source })?;
        let own = execution.commitment.hash();
        let voted = certificate.commitment;
        if own != voted {
            return Err(ApplyRestartError::Diverged { height, own, voted });
        }

        let stored = StoredBlock {
            block,
            certificate,
            outcomes: execution.outcomes,
            due: execution.due,
            movements: execution.movements,
            commitment: execution.commitment,
        };
        let changes = Arc::new(execution.changes);
        state.push(Arc::clone(&changes));
        executed.push(Finalized {
            stored,
            changes,
            transactions: execution.transactions,
        });
    }
    Ok(executed)
}
