//! Checkpoints from an operator's own node.

use anyhow::{Context as _, Result};
use mesh30k_ledger::checkpoint::Checkpoint;
use mesh30k_ledger::finality_proof::FinalityProof;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::handover::{Handover, up_to};
use mesh30k_ledger::state_receipt::StateReceipt;

use crate::session::Session;

/// The node's last final block.
pub(super) fn newest(session: &Session, genesis: &Genesis) -> Result<Checkpoint> {
    let FinalityProof { header, handovers, .. } = tip(session, genesis)?;
    let last = up_to(&handovers, header.epoch, header.round).last();
    let validators = last.map_or(&genesis.validators, Handover::validators).hash();
    Ok(Checkpoint { height: header.height, block: header.id(), epoch: header.epoch, validators })
}

/// That the node's chain leads through somebody else's checkpoint.
pub(super) fn confirm(session: &Session, genesis: &Genesis, checkpoint: &Checkpoint) -> Result<()> {
    let FinalityProof { header, handovers, .. } = tip(session, genesis)?;
    let before = handovers.iter().take_while(|handover| handover.last().height < checkpoint.height).last();
    let epoch = before.map(|handover| handover.leads_to().0).unwrap_or_default();
    checkpoint.check_header(&header)?;
    checkpoint.check_block(checkpoint.height, epoch, session.client()?.block(checkpoint.height)?.id)?;
    Ok(checkpoint.check_validators(epoch, before.map_or(&genesis.validators, Handover::validators))?)
}

/// Every proof of state comes with the proof of the last final block.
fn tip(session: &Session, genesis: &Genesis) -> Result<FinalityProof> {
    let anybody = genesis.nodes.first().context("the network has no validators yet")?.account;
    let receipt: StateReceipt = session.client()?.get(&format!("/v1/proofs/accounts/{anybody}"))?;
    receipt.finality.verify(genesis).context("the node is of another network; name one of this with --api")?;
    Ok(receipt.finality)
}
