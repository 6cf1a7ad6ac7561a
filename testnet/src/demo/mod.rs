//! The demo that `mesh30k testnet up` runs on a new network.
//!
//! Each step has its own module:
//!
//! 1. [`task`] runs a WASI program on other nodes and pays for it, after [`liar`] has caught a
//!    lying host.
//! 2. [`flood`] lets disaster response displace a luxury job.
//! 3. [`programs`] makes real programs act at the same time, and checks the report against their
//!    logs.
//! 4. [`cascades`] makes all emulated agents act at the same time; [`truth`] scores the result.
//! 5. [`vote`] changes a network parameter by a governance vote.
//! 6. [`freeze`] pauses and resumes all agents.
//! 7. [`closing`] shows each node's ledger height and memory use.
//!
//! Before them, [`forming`] checks the elected leader, coordinators and cluster leads.
//!
//! Steps share a [`DemoContext`], which holds the API clients and wallets. Each step prints its
//! measurements and returns the same values, so the JSON report always matches the printed output.

pub mod cascades;
pub mod closing;
pub mod flood;
pub mod forming;
pub mod freeze;
pub mod grid_task;
pub mod liar;
mod predictions;
pub mod programs;
mod requester;
pub mod stalls;
pub mod task;
pub mod truth;
pub mod vote;

use std::thread;

use anyhow::Result;
use mesh30k_api::routes::Endpoint;
use mesh30k_client::wallet::Wallet;
use mesh30k_client::{ApiClient, ClientError};
use mesh30k_terminal::Console;
use serde::de::DeserializeOwned;

use crate::layout::{Layout, OPERATOR};
use crate::stop::StopFlag;

/// The context shared by all demo steps.
pub struct DemoContext<'a> {
    /// The network's files and addresses.
    pub layout: &'a Layout,
    /// Destination for the few lines of each step.
    pub console: &'a Console,
    /// Destination for tables and explanations.
    pub details: Console,
    /// Set when the user interrupts the demo.
    pub stop: &'a StopFlag,
    /// An API client for each node, in node order.
    pub clients: Vec<ApiClient>,
    /// The operator's wallet, which signs freezes, thaws and events.
    pub operator: Wallet,
    /// The wallet that submits the proposal.
    pub alice: Wallet,
    /// The wallet that pays for the task.
    pub bob: Wallet,
}

impl<'a> DemoContext<'a> {
    /// Unlocks the keys and opens the wallets. The nodes must be running.
    pub fn open(layout: &'a Layout, console: &'a Console, stop: &'a StopFlag) -> Result<Self> {
        let clients: Vec<ApiClient> = layout
            .nodes
            .iter()
            .map(|node| ApiClient::new(&node.api_url()))
            .collect();
        let wallet = |name: &str, number: usize| -> Result<Wallet> {
            let node = layout
                .nodes
                .get(number % layout.nodes.len().max(1))
                .map(crate::layout::NodeLayout::api_url);
            Ok(Wallet::open(
                ApiClient::new(&node.unwrap_or_default()),
                layout.unlock(name)?,
            )?)
        };

        // Connect each wallet to a different node, as real users would.
        let operator = wallet(OPERATOR, 0)?;
        let alice = wallet("alice", 1)?;
        let bob = wallet("bob", 2)?;
        Ok(Self {
            layout,
            console,
            details: console.clone(),
            stop,
            clients,
            operator,
            alice,
            bob,
        })
    }

    /// Sends a GET request to all nodes in parallel and returns the responses in node order.
    pub fn ask_all<T: DeserializeOwned + Send>(
        &self,
        endpoint: &Endpoint<(), (), (), T>,
    ) -> Result<Vec<T>, ClientError> {
        thread::scope(|scope| {
            let asked: Vec<_> = self
                .clients
                .iter()
                .map(|client| (client, scope.spawn(move || client.call(endpoint.clone()))))
                .collect();
            let joined = asked.into_iter().map(|(client, thread)| {
                thread.join().unwrap_or_else(|_| {
                    let reason = "the request thread panicked".to_owned();
                    Err(ClientError::Unreachable {
                        url: client.base().to_owned(),
                        reason,
                    })
                })
            });
            joined.collect()
        })
    }
}
