//! Host bonds for the nodes of a local testnet.
//!
//! A requester verifies every result of a host that has no bond to lose. A genesis cannot contain
//! bonds, so each node's account bonds its stake after the start.

use std::time::Duration;

use anyhow::{Context as _, Result};
use mesh30k_api::routes;
use mesh30k_api::stakes::Owner;
use mesh30k_client::wallet::Wallet;
use mesh30k_client::{ApiClient, in_parallel};
use mesh30k_ledger::features::staking::StakeRole;
use mesh30k_ledger::operation::{Bond, Operation};
use mesh30k_ledger::types::Uftns;

use crate::layout::{Layout, NodeLayout};

/// The stake that each node bonds as a host.
pub const HOST_BOND: Uftns = Uftns::ftns(100);
/// Timeout for a bond to become final.
const FINAL_TIMEOUT: Duration = Duration::from_secs(15);

/// Bonds [`HOST_BOND`] for every node that has no host bond yet. The nodes must be running.
pub fn bond_hosts(layout: &Layout) -> Result<()> {
    // A node signs its own transactions with the same account, so the first attempt can lose its
    // nonce to one of them.
    let bond_node = |node: &NodeLayout| {
        bond(node)
            .or_else(|_| bond(node))
            .with_context(|| format!("cannot bond stake for {}", node.name))
    };
    in_parallel(&layout.nodes, bond_node).into_iter().collect()
}

fn bond(node: &NodeLayout) -> Result<()> {
    let wallet = Wallet::open(ApiClient::new(&node.api_url()), node.account_key()?)?;
    let answer = wallet
        .client()
        .call(routes::STAKE.at(&Owner::Account(wallet.account())))?;
    if !answer.stake.record.bonded.contains_key(&StakeRole::Host) {
        wallet.execute(
            Operation::Bond(Bond {
                role: StakeRole::Host,
                amount: HOST_BOND,
            }),
            FINAL_TIMEOUT,
        )?;
    }
    Ok(())
}
