//! Fetches and confirms trusted checkpoints using the operator's own node.

use anyhow::Result;
use mesh30k_chain::recovery::member_recovery::Branch;
use mesh30k_home::config::checkpoint_of;
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::validator_set_change::{ValidatorSetChange, up_to};
use mesh30k_publisher::proof::operators_proof;

use crate::session::Session;

/// Returns a trusted checkpoint for the node's latest final block, and the branch that contains it.
pub(crate) fn newest(session: &Session, genesis: &Genesis) -> Result<(Checkpoint, Branch)> {
    let proof = operators_proof(&session.client()?, genesis)?.finality;
    let changes = up_to(
        &proof.validator_set_changes,
        proof.header.epoch,
        proof.header.round,
    );
    Ok((checkpoint_of(&proof, genesis), Branch::of(changes)))
}

/// Checks that the node's chain contains a checkpoint chosen by another operator.
pub(super) fn confirm(session: &Session, genesis: &Genesis, checkpoint: &Checkpoint) -> Result<()> {
    let FinalityProof {
        header,
        validator_set_changes,
        ..
    } = operators_proof(&session.client()?, genesis)?.finality;
    let before = validator_set_changes
        .iter()
        .take_while(|handover| handover.last().height < checkpoint.height)
        .last();
    let epoch = before
        .map(|handover| handover.leads_to().0)
        .unwrap_or_default();

    checkpoint.check_header(&header)?;
    checkpoint.check_block(
        checkpoint.height,
        epoch,
        session.client()?.block(checkpoint.height)?.id,
    )?;
    Ok(checkpoint.check_validators(
        epoch,
        before.map_or(&genesis.validators, ValidatorSetChange::validators),
    )?)
}
