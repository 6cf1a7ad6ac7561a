//! Closed-loop load generator, shared by all measured systems. Each client sends one request at a
//! time, at full speed or at a fixed rate.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::Serialize;
use tokio::sync::Barrier;
use tokio::task::JoinSet;

use crate::tools::{LatencyStats, now};

/// A client that sends the same kind of request repeatedly.
pub trait Client: Send + 'static {
    /// Sends one request and returns the number of writes it contained.
    fn once(&mut self) -> impl Future<Output = Result<u64>> + Send;
}

/// Throughput and latency during the measurement window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Load {
    pub clients: usize,
    /// Number of writes completed in the window.
    pub writes: u64,
    /// Length of the window, in microseconds.
    pub duration_us: u64,
    /// Latency per request.
    pub latency: LatencyStats,
}

impl Load {
    /// Returns the throughput in writes per second.
    pub fn per_s(&self) -> f64 {
        if self.duration_us == 0 {
            0.0
        } else {
            self.writes as f64 * 1e6 / self.duration_us as f64
        }
    }
}

/// Runs all clients concurrently at full speed. Requests that complete during `warm_up` are not
/// counted.
///
/// # Errors
/// Returns the first client error, because a result without all clients would be invalid.
pub async fn run<C: Client>(
    clients: Vec<C>,
    warm_up: Duration,
    duration: Duration,
) -> Result<Load> {
    work(clients, None, warm_up, duration).await
}

/// Like [`run`], but at a fixed rate: `every` is the interval between a client's requests. The
/// clients are staggered evenly.
///
/// Latency is measured from the scheduled start, which avoids coordinated omission.
///
/// # Errors
/// Same as [`run`].
pub async fn run_paced<C: Client>(
    clients: Vec<C>,
    every: Duration,
    warm_up: Duration,
    duration: Duration,
) -> Result<Load> {
    work(clients, Some(every), warm_up, duration).await
}

async fn work<C: Client>(
    clients: Vec<C>,
    every: Option<Duration>,
    warm_up: Duration,
    duration: Duration,
) -> Result<Load> {
    let count = clients.len();
    let barrier = Arc::new(Barrier::new(count));
    let mut tasks = JoinSet::new();
    for (place, mut client) in (0..).zip(clients) {
        let barrier = Arc::clone(&barrier);
        tasks.spawn(async move {
            barrier.wait().await;
            let begin = now() + warm_up;
            let end = begin + duration;
            let mut writes = 0_u64;
            let mut taken = Vec::new();
            let mut due = every.map(|every| {
                now() + every * place / u32::try_from(count).unwrap_or(u32::MAX).max(1)
            });

            loop {
                let start = due.unwrap_or_else(now);
                if let (Some(at), Some(every)) = (&mut due, every) {
                    tokio::time::sleep_until(start.into()).await;
                    *at += every;
                }
                if start >= end {
                    return Ok::<_, anyhow::Error>((writes, taken));
                }

                let done = client.once().await?;
                let finish = now();
                if finish >= begin && finish < end {
                    writes += done;
                    taken.push(finish - start);
                }
            }
        });
    }

    let mut writes = 0;
    let mut taken = Vec::new();
    while let Some(ended) = tasks.join_next().await {
        let (own, durations) = ended.context("a client task failed")??;
        writes += own;
        taken.extend(durations);
    }

    let duration_us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    Ok(Load {
        clients: count,
        writes,
        duration_us,
        latency: LatencyStats::of(taken),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Sleeper(Duration);

    impl Client for Sleeper {
        async fn once(&mut self) -> Result<u64> {
            tokio::time::sleep(self.0).await;
            Ok(3)
        }
    }

    struct Broken;

    impl Client for Broken {
        async fn once(&mut self) -> Result<u64> {
            anyhow::bail!("broken")
        }
    }

    #[tokio::test]
    async fn counts_completed_requests_and_propagates_errors() {
        let warm_up = Duration::from_millis(30);
        let duration = Duration::from_millis(300);
        let clients = (0..4).map(|_| Sleeper(Duration::from_millis(10))).collect();
        let load = run(clients, warm_up, duration).await.unwrap();
        assert_eq!((load.clients, load.writes), (4, 3 * load.latency.count));
        // Each client completes at most one request per 10 ms, and fewer on a busy machine.
        assert!(
            load.latency.count > 0 && load.latency.count <= 4 * 31,
            "{load:?}"
        );
        assert!(load.latency.p50_us >= 10_000.0);
        assert!(run(vec![Broken], warm_up, duration).await.is_err());
    }

    #[tokio::test]
    async fn paced_latency_includes_queueing_delay() {
        let warm_up = Duration::ZERO;
        let duration = Duration::from_millis(400);
        let idle = run_paced(
            vec![Sleeper(Duration::from_millis(1))],
            Duration::from_millis(50),
            warm_up,
            duration,
        );
        let idle = idle.await.unwrap();
        assert!(
            idle.latency.count > 0 && idle.latency.count <= 8,
            "{idle:?}"
        );
        // Each request takes twice the interval, so the last request starts about 190 ms late. Its
        // latency must include this queueing delay.
        let slow = run_paced(
            vec![Sleeper(Duration::from_millis(40))],
            Duration::from_millis(20),
            warm_up,
            duration,
        );
        let slow = slow.await.unwrap();
        assert!(slow.latency.max_us > 150_000.0, "{slow:?}");
    }

    #[test]
    fn rate_uses_measurement_window() {
        let load = Load {
            writes: 500,
            duration_us: 250_000,
            ..Load::default()
        };
        assert!((load.per_s() - 2_000.0).abs() < 1e-9);
        assert!(Load::default().per_s().abs() < 1e-9);
    }
}
