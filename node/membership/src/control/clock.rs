//! Clock synchronisation. Mesh time is the local clock, corrected by NTP-style exchanges with three
//! validators, or with three hubs on an ordinary node. See [`TimeSources`] for how their clocks are
//! combined.
//!
//! The local clock is the node clock of [`mesh30k_runtime::clock`]. In a private mesh, it is set
//! from here. Setting it does not move mesh time: every reading checks it against the boot clock.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mesh30k_arrival_core::clock::{
    ClockEstimate, Exchange, HubCorrection, MedianClock, TimeSources,
};
use mesh30k_ledger::types::{NodeId, TimeMs};
use mesh30k_runtime::clock::{
    debounced_ahead_us, follow_mesh_time, monotonic, wall_offset_us, wall_us, watch_certified_time,
};
use mesh30k_runtime::hubs::HUBS_KEPT;
use mesh30k_types::time::{LocalTimeUs, TimeUs, round_us};
use tokio_util::sync::CancellationToken;

use super::transport::MeshTransport;
use super::{ClockStamps, GetClock, GetMeshClock, MeshOffset};
use crate::mesh_ledger::MeshLedger;

/// Maximum interval between two reads of the validator set, in ms.
const REFRESH_MS: u64 = 3_000;
/// Number of hubs that an ordinary node may use as time sources. Three are in use at a time, and
/// the others replace those that are down.
const HUB_SOURCES_MAX: usize = HUBS_KEPT + 3;
/// Smallest detected step of the local clock. A smaller change may be a measurement error, and the
/// regular exchanges correct it.
const STEP_MIN_US: u64 = 50_000;
/// The node clock is plausible if it is this close to the last block or to mesh time: two idle
/// block intervals.
const PLAUSIBLE_MS: u64 = 10_000;
/// Maximum wait for a plausible clock, because a member must also start while the validators are
/// offline.
const PLAUSIBLE_TIMEOUT_MS: u64 = 5_000;
const PLAUSIBLE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns how far the local clock was set forward between two values of [`wall_offset_us`], if it
/// was set.
fn step_us(before_us: i64, after_us: i64) -> Option<i64> {
    Some(after_us.saturating_sub(before_us)).filter(|step_us| step_us.unsigned_abs() >= STEP_MIN_US)
}

/// An estimate of the offset between the local clock and mesh time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClockReading {
    /// Mesh time minus local time at `at`, in microseconds.
    pub offset_us: f64,
    /// Rate of change of the offset, in ppm.
    pub skew_ppm: f64,
    /// Local reference time for `offset_us`.
    pub at: TimeUs,
    /// Error bound relative to the median clock, in microseconds. It is infinite before the first
    /// exchange.
    pub bound_us: f64,
    /// Sum of all clock steps caused by new estimates, in microseconds.
    pub corrected_us: i64,
    /// The [`wall_offset_us`] for which the estimate holds, or `None` before the first exchange.
    wall_offset_us: Option<i64>,
}

impl ClockReading {
    const UNKNOWN: Self = Self {
        offset_us: 0.0,
        skew_ppm: 0.0,
        at: TimeUs(0),
        bound_us: f64::INFINITY,
        corrected_us: 0,
        wall_offset_us: None,
    };

    /// Adjusts the reading for a step of the local clock, so that it yields the same mesh time.
    fn rebased(self, wall_offset_us: i64) -> Self {
        let Some(by_us) = self
            .wall_offset_us
            .and_then(|before_us| step_us(before_us, wall_offset_us))
        else {
            return self;
        };
        let offset_us = self.offset_us - by_us as f64;
        Self {
            offset_us,
            at: self.at.plus_us(by_us),
            wall_offset_us: Some(wall_offset_us),
            ..self
        }
    }

    /// Returns whether `local` is close to mesh time or, while that is unknown, to the time of the
    /// last block.
    fn is_plausible(&self, local: TimeUs, last_block: TimeMs) -> bool {
        let reference = if self.bound_us.is_finite() {
            self.mesh_time(local.0).to_ms()
        } else {
            last_block
        };
        reference.0.abs_diff(local.to_ms().0) <= PLAUSIBLE_MS
    }

    /// Converts the local time `wall_us` to mesh time.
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
        Self {
            reading: Arc::new(ArcSwap::from_pointee(ClockReading::UNKNOWN)),
            outliers: Arc::default(),
        }
    }
}

impl MeshClock {
    /// Returns the current mesh time, or the local time before the first exchange.
    pub fn now(&self) -> TimeUs {
        // In this order, a concurrent jump of the local clock cannot yield a time in the future.
        let local_us = wall_us();
        self.reading().mesh_time(local_us)
    }

    /// Returns the current offset estimate.
    pub fn reading(&self) -> ClockReading {
        self.reading.load().rebased(wall_offset_us())
    }

    /// Returns whether this clock has an estimate of mesh time.
    pub fn is_synced(&self) -> bool {
        self.reading.load().bound_us.is_finite()
    }

    /// In a private mesh, waits up to a few seconds until the node clock agrees with mesh time or
    /// the last block. Otherwise a member that boots with a fast clock would time out its stored
    /// tasks and start its schedules early.
    pub async fn wait_until_plausible(&self, ledger: &dyn MeshLedger) {
        let deadline = monotonic().plus_ms(PLAUSIBLE_TIMEOUT_MS);
        while ledger.follows_mesh_time() && monotonic() < deadline {
            let last_block = ledger.finals().borrow().time;
            if self.reading().is_plausible(TimeUs(wall_us()), last_block) {
                return;
            }
            tokio::time::sleep(PLAUSIBLE_POLL_INTERVAL).await;
        }
    }

    /// Returns the time sources whose clocks the median has outvoted, each with its clock minus
    /// mesh time in microseconds.
    pub fn outliers(&self) -> Vec<(NodeId, f64)> {
        self.outliers.load().to_vec()
    }

    /// Answers an ordinary node's request, which arrived at the local time `received_us`.
    pub(crate) fn answer(&self, received_us: i64) -> Option<(ClockStamps, MeshOffset)> {
        let reading = self.reading();
        let answered_us = wall_us();
        if !reading.bound_us.is_finite() {
            return None;
        }
        let stamps = ClockStamps {
            received: TimeUs(received_us),
            answered: TimeUs(answered_us),
        };
        let offset = MeshOffset {
            offset_us: reading.mesh_time(answered_us).since_us(TimeUs(answered_us)),
            skew_ppb: round_us(reading.skew_ppm * 1e3),
            bound_us: round_us(reading.bound_us),
        };
        Some((stamps, offset))
    }

    fn set(&self, median: MedianClock, wall_offset_us: i64) {
        let ClockEstimate {
            offset_us,
            skew_ppm,
            at,
            bound_us,
            ..
        } = median.estimate;
        let before = self.reading();
        let reading = ClockReading {
            offset_us,
            skew_ppm,
            at,
            bound_us,
            wall_offset_us: Some(wall_offset_us),
            ..before
        };

        let jump_us = reading
            .mesh_time(at.0)
            .since_us(before.rebased(wall_offset_us).mesh_time(at.0));
        let corrected_us = before.corrected_us.saturating_add(jump_us);

        self.reading.store(Arc::new(ClockReading {
            corrected_us,
            ..reading
        }));
        self.outliers.store(Arc::new(median.outliers));
    }
}

/// Keeps the clock synchronised until cancelled. While no validator responds, the last estimate
/// stays in use (holdover).
pub(crate) async fn run(
    me: NodeId,
    ledger: &dyn MeshLedger,
    transport: &MeshTransport,
    stop: &CancellationToken,
) {
    let mut sources = TimeSources::new(me);
    let mut in_flight = FuturesUnordered::new();
    let mut roles = transport.roster().hubs().changes();
    let mut was_ordinary = false;
    let mut offset_us = wall_offset_us();
    let mut own_us = debounced_ahead_us();

    loop {
        let before_us = std::mem::replace(&mut offset_us, wall_offset_us());
        if let Some(by_us) = step_us(before_us, offset_us) {
            tracing::info!(by_us, "the node clock was set; measuring mesh time again");
            sources.on_local_step(by_us);
            in_flight.clear();
        }

        let is_ordinary = transport.roster().hubs().is_ordinary();
        // If the system clock was stepped, the sources' clocks may have been stepped with it.
        // Discard the old samples at once.
        let own_before_us = std::mem::replace(&mut own_us, debounced_ahead_us());
        let was_set = step_us(own_before_us, own_us).is_some();

        sources.set_own_offset(own_us);
        if std::mem::replace(&mut was_ordinary, is_ordinary) != is_ordinary || was_set {
            sources.clear();
            in_flight.clear();
        }

        let nodes = if is_ordinary {
            Ok(hubs_of(me, transport))
        } else {
            ledger.validators()
        };
        match nodes {
            Ok(nodes) => sources.set_sources(nodes),
            Err(error) => tracing::warn!(%error, "cannot read the validator set from the ledger"),
        }

        let now = monotonic();
        if ledger.follows_mesh_time() {
            sources.set_last_block(ledger.finals().borrow().time);
        }
        if let Some(median) = sources.median(now, TimeUs(wall_us())) {
            // On a public network, each validator checks block times with its own clock, and no
            // node lets others set it.
            if ledger.follows_mesh_time() {
                follow_mesh_time(offset_us.saturating_add(round_us(median.estimate.offset_us)));
            } else {
                watch_certified_time(transport.now().to_ms(), ledger.finals().borrow().time);
            }
            transport.clock().set(median, offset_us);
        }

        for node in sources.take_due(now) {
            in_flight.push(async move { (node, exchange(transport, node, is_ordinary).await) });
        }

        let gap_ms = sources
            .next_due()
            .map_or(REFRESH_MS, |due| due.since_ms(now).min(REFRESH_MS));
        tokio::select! {
            () = stop.cancelled() => return,
            Some((node, answer)) = in_flight.next() => {
                sources.on_exchange(monotonic(), node, answer.map(|(exchange, _)| exchange));
                if let Some((_, correction)) = answer {
                    sources.on_correction(node, correction);
                }
            }
            Ok(()) = roles.changed() => {}
            () = tokio::time::sleep(Duration::from_millis(gap_ms)) => {}
        }
    }
}

/// Returns an ordinary node's time sources. Their order does not depend on connections or priority,
/// so it is stable.
fn hubs_of(me: NodeId, transport: &MeshTransport) -> Vec<NodeId> {
    let roster = transport.roster().load();
    let validators = transport.roster().validators();
    roster
        .hubs_of(me, &validators)
        .filter(|hub| *hub != me)
        .take(HUB_SOURCES_MAX)
        .collect()
}

/// Performs one NTP-style timestamp exchange with a time source.
///
/// The roles in `Exchange` are reversed here. The local clock supplies the mesh time fields (`t1`,
/// `t4`), and the time source supplies the remote fields (`t2`, `t3`). The resulting offset is the
/// source's clock minus the local clock.
async fn exchange(
    transport: &MeshTransport,
    anchor: NodeId,
    is_hub: bool,
) -> Option<(Exchange, HubCorrection)> {
    let sent = TimeUs(wall_us());
    let response = if is_hub {
        transport.ask(anchor, GetMeshClock).await
    } else {
        let stamps = transport.ask(anchor, GetClock).await;
        stamps.map(|stamps| Some((stamps?, MeshOffset::default())))
    };
    let (stamps, offset) = response
        .inspect_err(|error| tracing::debug!(%error, "clock exchange failed"))
        .ok()??;

    let exchange = Exchange {
        t1: sent,
        t2: LocalTimeUs(stamps.received.0),
        t3: LocalTimeUs(stamps.answered.0),
        t4: TimeUs(wall_us()),
    };
    let correction = HubCorrection {
        offset_us: offset.offset_us as f64,
        skew_ppm: offset.skew_ppb as f64 / 1e3,
        bound_us: offset.bound_us as f64,
    };
    Some((exchange, correction))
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
        assert_eq!(
            reading.mesh_time(11_000_000),
            TimeUs(10_999_950),
            "20 ppm for 10 s are 200 us"
        );
    }

    #[test]
    fn setting_the_system_clock_does_not_move_mesh_time() {
        let reading = ClockReading {
            skew_ppm: 20.0,
            wall_offset_us: Some(0),
            ..ClockReading::UNKNOWN
        };
        for by_us in [-60_000_000, 60_000_000] {
            assert_eq!(
                reading.rebased(by_us).mesh_time(1_000_000 + by_us),
                reading.mesh_time(1_000_000)
            );
        }
        assert_eq!(reading.rebased(200), reading);
    }

    #[test]
    fn exchanges_synchronise_clock_to_time_source() {
        let clock = MeshClock::default();
        assert!(!clock.is_synced());
        let mut sources = TimeSources::new(NodeId(2));
        sources.set_sources(vec![NodeId(1)]);
        let ahead_us = 40_000_000;
        for step in 0..8 {
            let t1 = wall_us() - 1_000_000 + step * 10_000;
            let anchor = LocalTimeUs(t1 + 300 + ahead_us);
            let exchange = Exchange {
                t1: TimeUs(t1),
                t2: anchor,
                t3: anchor,
                t4: TimeUs(t1 + 600),
            };
            sources.on_exchange(monotonic(), NodeId(1), Some(exchange));
        }
        clock.set(
            sources.median(monotonic(), TimeUs(wall_us())).unwrap(),
            wall_offset_us(),
        );
        assert!(clock.is_synced());
        assert!((clock.now().0 - wall_us() - ahead_us).abs() < 20_000);
        assert!(
            (clock.reading().corrected_us - ahead_us).abs() < 20_000,
            "a jump from the machine's own time"
        );
    }

    #[test]
    fn clock_is_doubted_until_a_block_or_mesh_time_confirms_it() {
        let local = TimeUs(100_000_000);
        let old_block = TimeMs(40_000);
        let synced = |offset_us| ClockReading {
            offset_us,
            bound_us: 0.0,
            ..ClockReading::UNKNOWN
        };
        assert!(ClockReading::UNKNOWN.is_plausible(local, TimeMs(95_000)));
        assert!(!ClockReading::UNKNOWN.is_plausible(local, old_block));
        assert!(synced(0.0).is_plausible(local, old_block));
        assert!(
            !synced(-60e6).is_plausible(local, old_block),
            "the node is about to restart"
        );
    }
}
