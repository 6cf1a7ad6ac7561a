//! Replicated write benchmark. It compares signed ledger transfers, plain puts to our log, and puts
//! to etcd. Each client has one request in flight.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::Serialize;

use super::closed_loop::{self, Load};
use super::cluster::{Cluster, PutClient, Side};
use super::ours::{BenchContext, LedgerNetwork, SingleTransferClient};
use super::runtime;
use crate::program;

/// Number of validators, equal to the number of etcd members.
pub const VALIDATORS: usize = 3;
/// Numbers of concurrent clients to measure.
pub const CLIENTS: [usize; 3] = [1, 64, 256];
/// Size of each transfer's memo, in bytes. This is the maximum allowed.
pub const MEMO_BYTES: usize = mesh30k_ledger::operation::MAX_MEMO_BYTES;
/// Initial period that is excluded from the results.
const WARM_UP: Duration = Duration::from_secs(2);

/// The results of one run of all systems.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Writes {
    /// Encoded size of one transfer, in bytes.
    pub bytes: usize,
    /// Ledger transfers, one entry per client count.
    pub ours: Vec<Load>,
    /// Puts to our log without the ledger.
    pub log: Vec<Load>,
    /// Puts to etcd. Empty if etcd is not installed.
    pub etcd: Vec<Load>,
}

/// Measures each system in turn.
pub fn run(dir: &Path, duration: Duration, bench_context: &BenchContext) -> Result<Writes> {
    let mut writes = transfers(dir, &CLIENTS, duration, bench_context)?;
    writes.log = values(
        Side::Log(program::this()?),
        &dir.join("log"),
        &CLIENTS,
        duration,
        bench_context,
    )?;
    writes.etcd = values(
        Side::Etcd,
        &dir.join("etcd"),
        &CLIENTS,
        duration,
        bench_context,
    )?;
    Ok(writes)
}

pub(super) fn transfers(
    dir: &Path,
    counts: &[usize],
    duration: Duration,
    bench_context: &BenchContext,
) -> Result<Writes> {
    let runtime = runtime()?;
    let ours = LedgerNetwork::start(&dir.join("writes"), VALIDATORS, bench_context)?;
    let leader = ours.leader_api()?;
    let mut payers = ours.payers().into_iter();
    let first = payers.as_slice().first().context("no payer accounts")?;
    let bytes = first
        .clone()
        .transfer(first.account(), &"m".repeat(MEMO_BYTES))
        .to_bytes()
        .len();

    let mut writes = Writes {
        bytes,
        ..Writes::default()
    };
    for &clients in counts {
        let load = runtime.block_on(async {
            let mut all = Vec::with_capacity(clients);
            for payer in payers.by_ref().take(clients) {
                all.push(SingleTransferClient::connect(leader, payer, MEMO_BYTES).await?);
            }
            closed_loop::run(all, WARM_UP, duration).await
        })?;
        bench_context
            .console
            .text(&format!("signed transfers: {}", said(&load)));
        writes.ours.push(load);
    }
    Ok(writes)
}

/// Measures puts, using the same client for either system. Returns an empty list if the system is
/// not installed.
pub(super) fn values(
    side: Side,
    dir: &Path,
    counts: &[usize],
    duration: Duration,
    bench_context: &BenchContext,
) -> Result<Vec<Load>> {
    let name = if side == Side::Etcd {
        "etcd"
    } else {
        "our log"
    };
    let runtime = runtime()?;
    let mut loads = Vec::with_capacity(counts.len());
    let Some(cluster) = runtime.block_on(Cluster::start(side, dir))? else {
        return Ok(loads);
    };

    for &clients in counts {
        let load = runtime.block_on(async {
            let leader = cluster
                .clients()
                .get(cluster.leader().await?)
                .copied()
                .context("the leader is not a known member")?;
            let mut all = Vec::with_capacity(clients);
            for number in 0..clients {
                all.push(PutClient::connect(leader, number).await?);
            }
            closed_loop::run(all, WARM_UP, duration).await
        })?;
        bench_context
            .console
            .text(&format!("{name}: {}", said(&load)));
        loads.push(load);
    }
    Ok(loads)
}

fn said(load: &Load) -> String {
    let p50 = load.latency.p50_us / 1e3;
    let p99 = load.latency.p99_us / 1e3;
    format!(
        "{} clients, {:.0} writes/s, p50 {p50:.1} ms, p99 {p99:.1} ms",
        load.clients,
        load.per_s()
    )
}
