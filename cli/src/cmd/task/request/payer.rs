//! Authorises the node to pay for a task from another account. The key never leaves this process.

use anyhow::{Context as _, Result};
use mesh30k_api::routes;
use mesh30k_client::ApiClient;
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::features::escrow::Mandate;
use mesh30k_ledger::types::{Hash, NodeId, Purpose, Uftns};

use crate::output::note;

/// Returns the id of the node behind `client`.
pub(crate) fn node_id(client: &ApiClient) -> Result<NodeId> {
    client
        .status()?
        .node
        .context("the node is not registered on the ledger yet; see `mesh30k doctor not-ready`")
}

/// Signs a mandate that lets the node pay for `task` from the wallet's account. The node's own
/// account needs none.
pub(crate) fn mandate(wallet: &Wallet, task: Hash, max_cost: Uftns) -> Result<Option<Mandate>> {
    let spender = wallet.client().node_account(node_id(wallet.client())?)?;
    if spender == wallet.account() {
        return Ok(None);
    }
    // Double the limit, because a mandate also counts money that is locked in escrow and refunded
    // later.
    let limit = Uftns(max_cost.0.saturating_mul(2));
    Ok(Some(wallet.mandate(spender, task, limit)?))
}

/// Prints a note if `purpose` will not raise the priority of the payer's work. Without a wallet,
/// the node pays.
pub(crate) fn note_unattested(
    client: &ApiClient,
    wallet: Option<&Wallet>,
    purpose: Purpose,
) -> Result<()> {
    let payer = match wallet {
        Some(wallet) => wallet.account(),
        None => client.node_account(node_id(client)?)?,
    };
    if client
        .call(routes::CARBON_ACCOUNT.at(&payer))?
        .purposes
        .iter()
        .any(|row| row.purpose == purpose && !row.raises_priority)
    {
        note(format_args!(
            "{purpose} is not attested for the paying account, so its work has the default \
             priority; ask the reviewers with `mesh30k market carbon declare purpose {purpose}`"
        ));
    }
    Ok(())
}
