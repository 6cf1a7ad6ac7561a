//! Watchdog that transfers leadership away from a leader whose event loop has stalled.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use mesh30k_backoff::Backoff;
use mesh30k_consensus::raft::{Group, RaftConfig, STEP_DOWN_MAX};
use mesh30k_ledger::types::TimeMs;
use openraft::type_config::{AsyncRuntime, TypeConfigExt};

/// A leader is stalled if its event loop does not run for this long. An idle loop runs four times
/// per second.
///
/// The longest step is a rotation of the sign log, with three fsyncs of up to 1 s.
///
/// The timeout doubles after each leadership transfer. Otherwise slow validators would keep passing
/// leadership to each other.
const STALL_TIMEOUT: Backoff = Backoff::from_millis(4_000, 16_000);
/// The stall timeout resets after this many ms without a leadership transfer.
const BACKOFF_RESET_MS: u64 = 300_000;
/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Delay before a leadership transfer is retried. A node with a stalled disk cannot persist the
/// change of leader, so it may still consider itself the leader after a successful transfer.
const ASK_AGAIN: Duration = Duration::from_secs(5);

/// The time at which the validator's event loop last made progress.
///
/// The loop waits for the disk before it sends a vote, and a disk can stall for half a minute. Raft
/// heartbeats continue during such a stall, so without this watchdog the followers would keep a
/// leader that produces no blocks.
#[derive(Debug)]
pub struct Watchdog(AtomicU64);

impl Watchdog {
    /// Creates a watchdog that starts at `now`. Any monotonic clock will do.
    pub fn new(now: TimeMs) -> Arc<Self> {
        Arc::new(Self(AtomicU64::new(now.0)))
    }

    /// Records that the loop has started an iteration or a work item.
    pub fn mark(&self, now: TimeMs) {
        self.0.store(now.0, Ordering::Relaxed);
    }

    fn stalled_ms(&self, now: TimeMs) -> u64 {
        now.since_ms(TimeMs(self.0.load(Ordering::Relaxed)))
    }
}

/// Transfers leadership whenever the validator's event loop stalls. Runs concurrently with that
/// loop and returns when the [`Watchdog`] is dropped.
pub async fn run_watchdog<RT: AsyncRuntime>(
    group: Group<RT>,
    watchdog: Weak<Watchdog>,
    now: impl Fn() -> TimeMs + Send,
) {
    let mut transfers = 0_u32;
    let mut last_transfer_at = now();
    while let Some(stalled_ms) = watchdog
        .upgrade()
        .map(|watchdog| watchdog.stalled_ms(now()))
    {
        if now().since_ms(last_transfer_at) >= BACKOFF_RESET_MS {
            transfers = 0;
        }

        let steps_down = stalled_ms >= STALL_TIMEOUT.delay_ms(transfers) && group.is_leader();
        if steps_down {
            transfers = transfers.saturating_add(1);
            last_transfer_at = now();
            tracing::warn!(group = %group.id(), "validator stalled, possibly on disk I/O; transferring leadership");
            group.step_down(STEP_DOWN_MAX).await;
        }

        RaftConfig::<RT>::sleep(if steps_down {
            ASK_AGAIN
        } else {
            CHECK_INTERVAL
        })
        .await;
    }
}
