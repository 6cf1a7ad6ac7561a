//! Clock synchronisation. Mesh time is the local clock, corrected by NTP-style exchanges with three validators. See
//! [`TimeSources`] for how their clocks are combined.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mesh30k_arrival_core::clock::{ClockEstimate, Exchange, MedianClock, TimeSources};
use mesh30k_ledger::types::NodeId;
use mesh30k_runtime::clock::{monotonic, wall_us};
use mesh30k_types::time::{LocalTimeUs, TimeUs, round_us};
use tokio_util::sync::CancellationToken;

use super::transport::MeshTransport;
use super::{ControlAnswer, ControlRequest};
use crate::mesh_ledger::MeshLedger;

/// Maximum interval between two reads of the validator set, in ms.
const REFRESH_MS: u64 = 3_000;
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
    /// Error bound relative to the median clock, in microseconds. It is infinite before the first exchange.
    pub bound_us: f64,
    /// Sum of all clock steps caused by new estimates, in microseconds.
    pub corrected_us: i64,
}

impl ClockReading {
    const UNKNOWN: Self =
        Self { offset_us: 0.0, skew_ppm: 0.0, at: TimeUs(0), bound_us: f64::INFINITY, corrected_us: 0 };

    /// Converts the local time `wall_us` to mesh time.
    #[must_use]
    pub fn mesh_time(&self, wall_us: i64) -> TimeUs {
        let elapsed_us = wall_us.saturating_sub(self.at.0) as f64;
        TimeUs(wall_us.saturating_add(round_us(self.offset_us + self.skew_ppm * elapsed_us / 1e6)))
    }
}

/// This node's mesh clock. Reads never block. Clones share the same state.
#[derive(Clone, Debug)]
pub struct MeshClock {
    reading: Arc<ArcSwap<ClockReading>>,
    outliers: Arc<ArcSwap<Vec<(NodeId, f64)>>>,
}

impl Default for MeshClock {
    fn default() -> Self {
        Self { reading: Arc::new(ArcSwap::from_pointee(ClockReading::UNKNOWN)), outliers: Arc::default() }
    }
}

impl MeshClock {
    /// Returns the current mesh time, or the local time before the first exchange.
    #[must_use]
    pub fn now(&self) -> TimeUs {
        self.reading.load().mesh_time(wall_us())
    }

    /// Returns the current offset estimate.
    #[must_use]
    pub fn reading(&self) -> ClockReading {
        **self.reading.load()
    }

    /// Returns whether this clock has an estimate of mesh time.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.reading.load().bound_us.is_finite()
    }

    /// Returns the validators whose clocks the median has outvoted, each with its clock minus mesh time in
    /// microseconds.
    #[must_use]
    pub fn outliers(&self) -> Vec<(NodeId, f64)> {
        self.outliers.load().to_vec()
    }

    fn set(&self, median: MedianClock) {
        let ClockEstimate { offset_us, skew_ppm, at, bound_us, .. } = median.estimate;
        let before = self.reading();
        let reading = ClockReading { offset_us, skew_ppm, at, bound_us, ..before };
        let jump_us = reading.mesh_time(at.0).since_us(before.mesh_time(at.0));
        let corrected_us = before.corrected_us.saturating_add(jump_us);
        self.reading.store(Arc::new(ClockReading { corrected_us, ..reading }));
        self.outliers.store(Arc::new(median.outliers));
    }
}

/// Keeps the clock synchronised until cancelled. While no validator responds, the last estimate stays in use
/// (holdover).
pub(crate) async fn run(me: NodeId, ledger: &dyn MeshLedger, post: &MeshTransport, stop: &CancellationToken) {
    let (mut sources, mut in_flight) = (TimeSources::new(me), FuturesUnordered::new());
    loop {
        match ledger.validators() {
            Ok(validators) => sources.set_validators(validators),
            Err(error) => tracing::warn!(%error, "cannot read the validator set from the ledger"),
        }
        let now = monotonic();
        if let Some(median) = sources.median(now, TimeUs(wall_us())) {
            post.clock().set(median);
        }
        for node in sources.take_due(now) {
            in_flight.push(async move { (node, exchange(post, node).await) });
        }
        let gap_ms = sources.next_due().map_or(REFRESH_MS, |due| due.since_ms(now).min(REFRESH_MS));
        tokio::select! {
            () = stop.cancelled() => return,
            Some((node, exchange)) = in_flight.next() => sources.on_exchange(monotonic(), node, exchange),
            () = tokio::time::sleep(Duration::from_millis(gap_ms)) => {}
        }
    }
}

/// Performs one NTP-style timestamp exchange with a time source.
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
    fn exchanges_synchronise_clock_to_time_source() {
        let clock = MeshClock::default();
        assert!(!clock.is_synced());
        let mut sources = TimeSources::new(NodeId(2));
        sources.set_validators(vec![NodeId(1)]);
        let ahead_us = 40_000_000;
        for step in 0..8 {
            let t1 = wall_us() - 1_000_000 + step * 10_000;
            let anchor = LocalTimeUs(t1 + 300 + ahead_us);
            let exchange = Exchange { t1: TimeUs(t1), t2: anchor, t3: anchor, t4: TimeUs(t1 + 600) };
            sources.on_exchange(monotonic(), NodeId(1), Some(exchange));
        }
        clock.set(sources.median(monotonic(), TimeUs(wall_us())).unwrap());
        assert!(clock.is_synced());
        assert!((clock.now().0 - wall_us() - ahead_us).abs() < 20_000);
        assert!((clock.reading().corrected_us - ahead_us).abs() < 20_000, "a jump from the machine's own time");
    }
}
