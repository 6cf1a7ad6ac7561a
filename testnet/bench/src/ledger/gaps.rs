//! Failover benchmark: the time from killing the leader until the next write is acknowledged.

use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::closed_loop::Client as _;
use super::cluster::{Cluster, PutClient, Side};
use super::ours::{BenchContext, LedgerNetwork, Payer, SingleTransferClient};
use super::runtime;
use crate::tools::now;

/// Interval between write attempts.
const PACE: Duration = Duration::from_millis(20);
/// The benchmark fails if a failover takes longer than this.
const GAP_MAX: Duration = Duration::from_secs(20);
/// Pause between a member's restart and the next kill.
const REST: Duration = Duration::from_secs(2);

/// Failover times of both systems, in microseconds and in the order measured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct FailoverTimes {
    /// Failover times of our ledger. Each runs from the kill until a newly submitted transfer is
    /// final on a surviving validator.
    pub ours_us: Vec<u64>,
    /// Failover times of etcd. Each runs from the kill until a surviving member acknowledges a new
    /// put. Empty if etcd is not installed.
    pub etcd_us: Vec<u64>,
}

/// Kills the leader of each system `kills` times and measures the failover.
pub fn run(
    dir: &Path,
    validators: usize,
    kills: usize,
    bench_context: &BenchContext,
) -> Result<FailoverTimes> {
    let runtime = runtime()?;
    let mut gaps = FailoverTimes::default();

    {
        let mut ours = LedgerNetwork::start(&dir.join("gaps"), validators, bench_context)?;
        let mut payers = ours.payers();
        for _ in 0..kills {
            bench_context.stop.check()?;
            let gap = runtime.block_on(async {
                tokio::time::sleep(REST).await;
                let leader = ours.leader()?;
                let alive = without(&ours.apis(), (leader as usize).saturating_sub(1));
                ours.kill(leader)?;
                let gap = gap(now(), |number| {
                    ours_try(alive.get(number % alive.len()).copied(), payers.pop())
                })
                .await?;
                ours.restart(leader)?;
                Ok::<_, anyhow::Error>(gap)
            })?;
            gaps.ours_us.push(micros(gap));
            bench_context.console.text(&format!("ours: {gap:?}"));
        }
    }

    let Some(mut etcd) = runtime.block_on(Cluster::start(Side::Etcd, &dir.join("gaps-etcd")))?
    else {
        return Ok(gaps);
    };
    for _ in 0..kills {
        bench_context.stop.check()?;
        let gap = runtime.block_on(async {
            tokio::time::sleep(REST).await;
            let leader = etcd.leader().await?;
            let alive = without(&etcd.clients(), leader);
            etcd.kill(leader)?;
            let gap = gap(now(), |number| {
                etcd_try(alive.get(number % alive.len()).copied(), number)
            })
            .await?;
            etcd.restart(leader).await?;
            Ok::<_, anyhow::Error>(gap)
        })?;
        gaps.etcd_us.push(micros(gap));
        bench_context.console.text(&format!("etcd: {gap:?}"));
    }
    Ok(gaps)
}

/// Starts an independent write attempt at each tick, and returns the time until the first one
/// succeeds.
async fn gap<F>(killed: Instant, mut attempt: impl FnMut(usize) -> F) -> Result<Duration>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let mut pace = interval(PACE);
    pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut tries = JoinSet::new();
    let first = async {
        let mut number = 0;
        loop {
            tokio::select! {
                _ = pace.tick() => {
                    tries.spawn(attempt(number));
                    number += 1;
                }
                Some(ended) = tries.join_next() => if matches!(ended, Ok(Ok(()))) {
                    return now() - killed;
                }
            }
        }
    };
    match timeout(GAP_MAX, first).await {
        Ok(gap) => Ok(gap),
        Err(_) => bail!("no write was acknowledged within {GAP_MAX:?} after the leader was killed"),
    }
}

async fn ours_try(api: Option<SocketAddr>, payer: Option<Payer>) -> Result<()> {
    let api = api.context("no validator is running")?;
    let payer = payer.context("no unused payer account is left")?;
    SingleTransferClient::connect(api, payer, 0)
        .await?
        .once()
        .await
        .map(drop)
}

async fn etcd_try(member: Option<SocketAddr>, number: usize) -> Result<()> {
    PutClient::connect(member.context("no member is running")?, number)
        .await?
        .once()
        .await
        .map(drop)
}

fn without(all: &[SocketAddr], gone: usize) -> Vec<SocketAddr> {
    all.iter()
        .enumerate()
        .filter(|(at, _)| *at != gone)
        .map(|(_, address)| *address)
        .collect()
}

fn micros(gap: Duration) -> u64 {
    u64::try_from(gap.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn first_successful_write_ends_failover() {
        let start = now();
        let gap = gap(start, |number| async move {
            if number < 3 {
                bail!("no leader")
            } else {
                Ok(())
            }
        })
        .await
        .unwrap();
        assert!(gap >= PACE * 2 && gap <= now() - start, "{gap:?}");
    }
}
