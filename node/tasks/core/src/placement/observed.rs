//! A requester's own estimate of an untrusted host's impedance (expected time until ready).
//!
//! A host on a public network can claim to be near, fast and idle. So the requester measures the
//! round trip itself, and uses the longer of the wait that the host reports and the wait that it
//! has observed there. A host's claim can lower its rank, but never raise it.

use hashlink::LruCache;
use mesh30k_ledger::types::{NodeId, TimeMs};

use crate::schedule::Candidate;

/// The assumed round trip to a host without a connection. Hosts that are known to be far rank below
/// it, so that the search tries others.
const ROUND_TRIP_PRIOR_MS: u64 = 200;
/// Hosts within this impedance are equal, so that requesters spread over them. Each further tier is
/// twice as wide as the one before.
const FIRST_TIER_MS: u64 = 100;
/// An observed wait is forgotten after this time, so that a host can recover.
const MEMORY_MS: u64 = 600_000;
const HOSTS_MAX: usize = 4_096;

/// A result may be this late without counting as a wait.
const NOISE_MS: u64 = 1_000;
/// The network and the compiler may be this many times slower than predicted.
const OVERHEAD_FACTOR: u64 = 4;
/// A tenth of an ordinary core's speed. A host cannot explain a longer time as run time.
const FUEL_PER_MS_MIN: u64 = 300_000;

/// What a requester has measured of a host.
#[derive(Clone, Copy, Debug, Default)]
pub struct Observed {
    /// `None` without a connection.
    pub round_trip_ms: Option<u64>,
    /// From [`ObservedWaits::wait_ms`].
    pub wait_ms: u64,
}

/// How long this node's jobs have waited on hosts that offered a free slot. All times come from a
/// monotonic clock.
#[derive(Debug)]
pub struct ObservedWaits(LruCache<NodeId, Waits>);

#[derive(Clone, Copy, Debug)]
struct Waits {
    previous_ms: u64,
    latest_ms: u64,
    at: TimeMs,
}

/// A WASI job whose host has delivered a result.
#[derive(Clone, Copy, Debug)]
pub struct TimedJob {
    /// The time from the order to the result, on the requester's clock.
    pub elapsed_ms: u64,
    /// The run time that the host claims.
    pub run_ms: u64,
    /// Unlike the run time, this is checked when the result is verified.
    pub fuel: u64,
    pub input_bytes: u64,
}

impl Observed {
    /// Returns the wait to expect on a host that admits to `claimed_ms`.
    pub fn believed_wait_ms(self, claimed_ms: u32) -> u64 {
        self.wait_ms.max(claimed_ms.into())
    }

    /// Returns the believed impedance on a logarithmic scale. 0 is best.
    pub(crate) fn tier(self, claimed_wait_ms: u32) -> u32 {
        let round_trip_ms = self.round_trip_ms.unwrap_or(ROUND_TRIP_PRIOR_MS);
        let impedance_ms = round_trip_ms.saturating_add(self.believed_wait_ms(claimed_wait_ms));
        (impedance_ms / FIRST_TIER_MS).saturating_add(1).ilog2()
    }
}

impl Default for ObservedWaits {
    fn default() -> Self {
        Self(LruCache::new(HOSTS_MAX))
    }
}

impl ObservedWaits {
    /// Records a job's [wait](TimedJob::wait_ms).
    pub fn on_wait(&mut self, host: NodeId, wait_ms: u64, now: TimeMs) {
        let waits = Waits {
            previous_ms: self.0.peek(&host).map_or(0, |waits| waits.latest_ms),
            latest_ms: wait_ms,
            at: now,
        };
        self.0.insert(host, waits);
    }

    /// Returns the shorter of a host's last two waits, or 0 if the last was ten minutes ago. One
    /// wait proves little, because another requester may have taken the slot first.
    pub fn wait_ms(&self, host: NodeId, now: TimeMs) -> u64 {
        match self.0.peek(&host) {
            Some(waits) if now.since_ms(waits.at) < MEMORY_MS => {
                waits.latest_ms.min(waits.previous_ms)
            }
            _ => 0,
        }
    }
}

impl TimedJob {
    /// Returns the time that neither the job nor the offer of its `host` explains.
    pub fn wait_ms(self, host: &Candidate) -> u64 {
        let run_ms = self.run_ms.min(self.fuel / FUEL_PER_MS_MIN);
        let overhead_ms = host
            .latency_ms
            .saturating_add(host.first_setup_ms(self.input_bytes))
            .saturating_mul(OVERHEAD_FACTOR);
        let wait_ms = self
            .elapsed_ms
            .saturating_sub(run_ms.saturating_add(overhead_ms));
        if wait_ms > NOISE_MS { wait_ms } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::schedule::tests::host;

    #[test]
    fn wait_counts_from_the_second_until_a_prompt_result_or_ten_minutes() {
        let node = NodeId(1);
        let mut waits = ObservedWaits::default();
        let mut after = |wait_ms| {
            waits.on_wait(node, wait_ms, TimeMs(0));
            [0, MEMORY_MS].map(|ms| waits.wait_ms(node, TimeMs(ms)))
        };
        assert_eq!(after(5_000), [0, 0]);
        assert_eq!(after(9_000), [5_000, 0]);
        assert_eq!(after(0), [0, 0]);
    }

    #[test]
    fn long_job_is_no_wait_but_a_claimed_run_time_hides_none() {
        let minute = |fuel| TimedJob {
            elapsed_ms: 60_000,
            run_ms: 60_000,
            fuel,
            input_bytes: 0,
        };
        assert_eq!(minute(100_000_000_000).wait_ms(&host(1)), 0);
        assert!(minute(1_000_000).wait_ms(&host(1)) > 59_000);
    }

    proptest! {
        #[test]
        fn no_claim_improves_a_tier(round_trip_ms: Option<u64>, wait_ms: u64, claimed_ms: u32) {
            let observed = Observed { round_trip_ms, wait_ms };
            prop_assert!(observed.tier(claimed_ms) >= observed.tier(0));
            prop_assert!(observed.believed_wait_ms(claimed_ms) >= wait_ms);
        }
    }
}
