//! Authorises the node to pay for a task from another account. The key never leaves this process.

use anyhow::{Context as _, Result, bail};
use mesh30k_client::ApiClient;
use mesh30k_client::wallet::Wallet;
use mesh30k_ledger::features::escrow::Mandate;
use mesh30k_ledger::operation::{EscrowDelegate, Operation};
use mesh30k_ledger::types::{AccountId, EscrowId, Hash, NodeId, Uftns};

use crate::session::FINAL_TIMEOUT;

/// Returns the id of the node behind `client`.
pub(super) fn node_id(client: &ApiClient) -> Result<NodeId> {
    client.status()?.node.context("the node is not registered on the ledger yet; see `mesh30k why not-ready`")
}

fn node_account(client: &ApiClient) -> Result<AccountId> {
    Ok(client.worker(node_id(client)?)?.account)
}

/// Signs a mandate that lets the node pay for `task` from the wallet's account. The node's own account needs none.
pub(super) fn mandate(wallet: &Wallet, task: Hash, max_cost: Uftns) -> Result<Option<Mandate>> {
    let spender = node_account(wallet.client())?;
    // The limit also counts money that is locked but will be refunded.
    let limit = Uftns(max_cost.0.saturating_mul(2));
    Ok((spender != wallet.account()).then(|| wallet.mandate(spender, task, limit)).transpose()?)
}

/// Makes the node the manager of `escrow`, unless it can already pay from it.
pub(super) fn delegate(client: &ApiClient, wallet: Option<&Wallet>, escrow: EscrowId) -> Result<()> {
    let (manager, record) = (node_account(client)?, client.escrow(&escrow)?.escrow);
    if record.manager == manager {
        return Ok(());
    }
    let Some(wallet) = wallet.filter(|wallet| wallet.account() == record.opener) else {
        bail!("this node may not pay from escrow {escrow}; pass --key with the key of its opener, {}", record.opener);
    };
    wallet.execute(Operation::EscrowDelegate(EscrowDelegate { escrow, manager }), FINAL_TIMEOUT)?;
    Ok(())
}
