//! The proof of a network's current operators, which a new edition of its file contains.

use anyhow::{Context as _, Result};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_ledger::genesis::Genesis;
use mesh30k_ledger::state_receipt::{OPERATORS_KEY, StateReceipt};

/// Returns a verified proof of the operators after the latest final block.
pub fn operators_proof(client: &ApiClient, genesis: &Genesis) -> Result<StateReceipt> {
    let receipt = client.call(routes::KEY_PROOF.at(&hex::encode(OPERATORS_KEY)))?;
    receipt.verify_operators(genesis).context(
        "the node belongs to a different network; select one of this network's nodes with --api",
    )?;
    Ok(receipt)
}
