//! Clock synchronisation. Mesh time is the local clock, corrected by NTP-style exchanges with the first available
//! validator.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use mesh30k_arrival_core::clock::{ClockSet, Exchange, TimeSource, TimeSourceSelector};
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock::{monotonic, wall_us};
use mesh30k_types::time::{LocalTimeUs, TimeUs, round_us};
use tokio_util::sync::CancellationToken;

use super::transport::MeshTransport;
use super::{ControlAnswer, ControlRequest};
use crate::mesh_ledger::MeshLedger;

/// Number of exchanges in the initial burst.
const BURST: u32 = 8;
/// Interval between exchanges during the burst.
const BURST_GAP: Duration = Duration::from_millis(40);
/// Number of exchanges in the settling phase, during which startup CPU load can skew the estimate. These exchanges are
/// `SETTLING_GAP` apart.
const SETTLING: u32 = BURST + 12;
const SETTLING_GAP: Duration = Duration::from_millis(500);
/// Interval between exchanges after the settling phase. After `CONVERGED` exchanges, the estimate has converged and the
/// longer `CONVERGED_EVERY` applies.
const EXCHANGE_EVERY: Duration = Duration::from_secs(3);
const CONVERGED: u32 = SETTLING + 64;
const CONVERGED_EVERY: Duration = Duration::from_secs(10);
/// Retry interval while there is no estimate yet.
const RETRY_EVERY: Duration = Duration::from_millis(250);
/// Timeout for one exchange.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);

/// An estimate of the offset between the local clock and mesh time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClockReading {
    /// Mesh time minus local time at `at`, in microseconds.
    pub offset_us: f64,
    /// Rate of change of the offset, in ppm.
    pub skew_ppm: f64,
    /// Local reference time for `offset_us`.
    pub at: TimeUs,
    /// Error bound relative to the time source, in microseconds. It is infinite before the first exchange.
    pub bound_us: f64,
    /// Sum of all clock steps caused by new estimates, in microseconds.
    pub corrected_us: i64,
}

impl ClockReading {
    const UNKNOWN: Self =
        Self { offset_us: 0.0, skew_ppm: 0.0, at: TimeUs(0), bound_us: f64::INFINITY, corrected_us: 0 };
    const ANCHOR: Self = Self { bound_us: 0.0, ..Self::UNKNOWN };

    /// Converts the local time `wall_us` to mesh time.
    #[must_use]
    pub fn mesh_time(&self, wall_us: i64) -> TimeUs {
        let elapsed_us = wall_us.saturating_sub(self.at.0) as f64;
        TimeUs(wall_us.saturating_add(round_us(self.offset_us + self.skew_ppm * elapsed_us / 1e6)))
    }
}

/// This node's mesh clock. Reads never block. Clones share the same state.
#[derive(Clone, Debug)]
pub struct MeshClock(Arc<ArcSwap<ClockReading>>);

impl Default for MeshClock {
    fn default() -> Self {
        Self(Arc::new(ArcSwap::from_pointee(ClockReading::UNKNOWN)))
    }
}

impl MeshClock {
    /// Returns the current mesh time, or the local time before the first exchange.
    #[must_use]
    pub fn now(&self) -> TimeUs {
        self.0.load().mesh_time(wall_us())
    }

    /// Returns the current offset estimate.
    #[must_use]
    pub fn reading(&self) -> ClockReading {
        **self.0.load()
    }

    /// Returns whether this clock has been synchronised with the time source, or is the time source.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.0.load().bound_us.is_finite()
    }

    fn set(&self, reading: ClockReading) {
        let (before, wall_us) = (self.reading(), wall_us());
        let jump_us = reading.mesh_time(wall_us).since_us(before.mesh_time(wall_us));
        self.0.store(Arc::new(ClockReading { corrected_us: before.corrected_us.saturating_add(jump_us), ..reading }));
    }
}

/// The exchanges with the current time source.
#[derive(Default)]
struct Exchanges {
    with: Option<NodeId>,
    made: u32,
    set: ClockSet,
}

impl Exchanges {
    /// Records an exchange and returns whether the clock may be updated.
    ///
    /// After a change of time source, a synchronised clock keeps its old estimate until a full burst of new samples has
    /// arrived.
    fn take(&mut self, anchor: NodeId, exchange: Exchange, is_synced: bool) -> bool {
        if self.with != Some(anchor) {
            tracing::info!(node = %anchor, "synchronising clock with validator");
            *self = Self { with: Some(anchor), ..Self::default() };
        }
        if self.set.record(anchor, exchange).is_err() {
            return false;
        }
        self.made = self.made.saturating_add(1);
        !is_synced || self.made >= BURST
    }
}

/// Keeps the clock synchronised until cancelled. While no validator responds, the last estimate stays in use
/// (holdover).
pub(crate) async fn run(me: NodeId, ledger: &dyn MeshLedger, post: &MeshTransport, stop: &CancellationToken) {
    let clock = post.clock().clone();
    let (mut choice, mut exchanges) = (TimeSourceSelector::default(), Exchanges::default());
    loop {
        let validators = ledger.validators().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the validator set from the ledger");
            Vec::new()
        });
        choice.retain(&validators);
        let source = choice.choose(&validators, me, monotonic());
        let is_source = matches!(source, Some(TimeSource::Own));
        match source {
            // Only the first validator, or one without an estimate, uses its raw local clock. A fallback time source
            // keeps its last estimate.
            Some(TimeSource::Own) if validators.first() == Some(&me) || !clock.is_synced() => {
                clock.set(ClockReading::ANCHOR)
            }
            Some(TimeSource::Own) | None => {}
            Some(TimeSource::Of(anchor)) => match exchange(post, anchor).await {
                Some(exchange) => {
                    choice.on_answer(anchor);
                    if exchanges.take(anchor, exchange, clock.is_synced()) {
                        adopt(&clock, &exchanges.set);
                    }
                }
                None => choice.on_silence(anchor, monotonic()),
            },
        }
        // Use the current source, so that a former time source synchronises as quickly as any other node.
        let gap = if is_source { EXCHANGE_EVERY } else { gap_after(exchanges.made, exchanges.set.is_in_doubt()) };
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(gap) => {}
        }
    }
}

/// Returns the delay after `made` exchanges. `in_doubt` means that the last sample contradicts the others.
const fn gap_after(made: u32, in_doubt: bool) -> Duration {
    match made {
        0 => RETRY_EVERY,
        1..BURST => BURST_GAP,
        BURST..SETTLING => SETTLING_GAP,
        _ if in_doubt => SETTLING_GAP,
        SETTLING..CONVERGED => EXCHANGE_EVERY,
        CONVERGED.. => CONVERGED_EVERY,
    }
}

/// Performs one NTP-style timestamp exchange with the time source.
///
/// The roles in `Exchange` are reversed here. The local clock supplies the mesh time fields (`t1`, `t4`), and the time
/// source supplies the remote fields (`t2`, `t3`). The resulting offset is the source's clock minus the local clock.
async fn exchange(post: &MeshTransport, anchor: NodeId) -> Option<Exchange> {
    let sent = wall_us();
    let answer = post.ask(anchor, ControlRequest::Clock, EXCHANGE_TIMEOUT).await;
    let back = wall_us();
    match answer {
        Ok(ControlAnswer::Clock { received, answered }) => Some(Exchange {
            t1: TimeUs(sent),
            t2: LocalTimeUs(received.0),
            t3: LocalTimeUs(answered.0),
            t4: TimeUs(back),
        }),
        Ok(_) => None,
        Err(error) => {
            tracing::debug!(%error, %anchor, "clock exchange with time source failed");
            None
        }
    }
}

fn adopt(clock: &MeshClock, exchanges: &ClockSet) {
    let now = TimeUs(wall_us());
    if let Some(estimate) = exchanges.estimate(now) {
        clock.set(ClockReading {
            offset_us: estimate.offset_us,
            skew_ppm: estimate.skew_ppm,
            at: estimate.at,
            bound_us: estimate.bound_us,
            ..ClockReading::UNKNOWN
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_applies_offset_and_skew() {
        let reading = ClockReading {
            offset_us: -250.0,
            skew_ppm: 20.0,
            at: TimeUs(1_000_000),
            bound_us: 10.0,
            ..ClockReading::UNKNOWN
        };
        assert_eq!(reading.mesh_time(1_000_000), TimeUs(999_750));
        assert_eq!(reading.mesh_time(11_000_000), TimeUs(10_999_950), "20 ppm for 10 s are 200 us");
    }

    #[test]
    fn exchange_interval_grows_until_sample_disagrees() {
        let gaps: Vec<Duration> = (1..=CONVERGED).map(|made| gap_after(made, false)).collect();
        assert!(gaps.is_sorted());
        assert_eq!(gaps.last(), Some(&CONVERGED_EVERY));
        assert_eq!(gap_after(CONVERGED, true), SETTLING_GAP);
        assert!(gap_after(0, false) < EXCHANGE_EVERY);
    }

    #[test]
    fn exchanges_synchronise_clock_to_time_source() {
        let clock = MeshClock::default();
        assert!(!clock.is_synced());
        let mut exchanges = ClockSet::new();
        let ahead_us = 40_000_000;
        for step in 0..8 {
            let t1 = wall_us() - 1_000_000 + step * 10_000;
            let anchor = LocalTimeUs(t1 + 300 + ahead_us);
            exchanges
                .record(NodeId(1), Exchange { t1: TimeUs(t1), t2: anchor, t3: anchor, t4: TimeUs(t1 + 600) })
                .unwrap();
        }
        adopt(&clock, &exchanges);
        assert!(clock.is_synced());
        assert!((clock.now().0 - wall_us() - ahead_us).abs() < 20_000);
        assert!((clock.reading().corrected_us - ahead_us).abs() < 20_000, "a jump from the machine's own time");
    }
}
