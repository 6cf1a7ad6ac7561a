//! Validation of a block body that a peer has sent.
//!
//! A certificate covers only the header, and a node halts if it cannot execute a certified block.
//! Any peer could therefore halt a node by altering the rest of the block, unless the node checks
//! it first.

use mesh30k_ledger::block::Block;
use mesh30k_ledger::finality::{SignedHeader, ValidatorSet};
use mesh30k_ledger::signing::ChainContext;

use super::evidence;
use super::refusals::Refusal;

/// Checks that the transactions and the proposer's signature belong to the block's header.
pub(super) fn check(
    block: &Block,
    validators: &ValidatorSet,
    context: &ChainContext,
) -> Result<(), Refusal> {
    if Block::transactions_root(&block.transactions) != block.header.tx_root {
        return Err(Refusal::BadBody);
    }
    evidence::signed_header(&SignedHeader::of(block), validators, context)
        .map_err(|_| Refusal::BadSignature)
}
