//! Sustained throughput of signed transfers, measured until finality.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::Serialize;

use super::closed_loop::{self, Load};
use super::ours::{BatchTransferClient, BenchContext, LedgerNetwork, Payer};
use super::runtime;
use crate::tools::cpu_of;

/// Number of connections that submit batches.
const CONNECTIONS: usize = 16;
/// Number of accounts used at full load. The run at half load uses the remaining accounts.
const SENDERS: usize = 2_000;
/// Transfers per batch.
const BATCH: usize = 250;
/// Number of connections for the run at half load. That run models many users who send small
/// requests.
const PACED_CONNECTIONS: usize = 64;
const PACED_BATCH: usize = 25;
/// Initial period that is excluded from the results.
const WARM_UP: Duration = Duration::from_secs(5);

/// Transfer results of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Transfers {
    /// Number of copies of the state.
    pub replicas: usize,
    /// Throughput and latency at full load.
    pub load: Load,
    /// Throughput and latency when the clients send at half of the full-load rate.
    pub half: Load,
    /// Total server CPU time per transfer, in microseconds.
    pub servers_cpu_us: f64,
    /// Client CPU time per transfer including signing, in microseconds.
    pub client_cpu_us: f64,
}

/// Measures ledger transfers. The client signs them during the run, submits them to the leader in
/// batches, and waits until they are final.
pub fn ours(
    dir: &Path,
    validators: usize,
    duration: Duration,
    bench_context: &BenchContext,
) -> Result<Transfers> {
    let ours = LedgerNetwork::start(&dir.join("ours"), validators, bench_context)?;
    let leader = ours.leader_api()?;
    let mut payers = ours.payers();
    let for_half = payers.split_off(payers.len().min(SENDERS));
    let runtime = runtime()?;
    let clients = runtime.block_on(connect(leader, &payers, CONNECTIONS, BATCH))?;

    let mut pids = ours.pids();
    pids.push(std::process::id());
    let before = cpu_of_all(&pids)?;
    let load = runtime.block_on(closed_loop::run(clients, WARM_UP, duration))?;
    let used = cpu_of_all(&pids)?
        .into_iter()
        .zip(before)
        .map(|(after, before)| after.saturating_sub(before));
    let used: Vec<Duration> = used.collect();
    let (client, servers) = used.split_last().context("no processes to measure")?;

    // The CPU time includes the warm-up, but the transfer count does not. Extrapolate the count to
    // include the warm-up.
    let all = load.writes as f64 * (WARM_UP + duration).as_secs_f64() / duration.as_secs_f64();
    let each_us = |time: Duration| time.as_secs_f64() * 1e6 / all.max(1.0);

    // Measure the latency at half of the throughput that was just reached.
    let clients = runtime.block_on(connect(leader, &for_half, PACED_CONNECTIONS, PACED_BATCH))?;
    let every = Duration::from_secs_f64(
        2.0 * (PACED_CONNECTIONS * PACED_BATCH) as f64 / load.per_s().max(1.0),
    );
    let half = runtime.block_on(closed_loop::run_paced(clients, every, WARM_UP, duration))?;
    Ok(Transfers {
        replicas: validators,
        load,
        half,
        servers_cpu_us: each_us(servers.iter().sum()),
        client_cpu_us: each_us(*client),
    })
}

/// Opens connections to a node and divides the accounts among them.
async fn connect(
    api: SocketAddr,
    payers: &[Payer],
    connections: usize,
    batch: usize,
) -> Result<Vec<BatchTransferClient>> {
    let mut clients = Vec::with_capacity(connections);
    for some in payers.chunks(payers.len().div_ceil(connections).max(1)) {
        clients.push(BatchTransferClient::connect(api, some.to_vec(), batch).await?);
    }
    Ok(clients)
}

fn cpu_of_all(pids: &[u32]) -> Result<Vec<Duration>> {
    pids.iter().map(|pid| cpu_of(*pid)).collect()
}
