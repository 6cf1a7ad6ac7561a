//! Group tasks: scatter-gather (`--all`) and gang scheduling (`--together`).
//!
//! A part of a group runs at most once, and its failure does not stop the others. The task succeeds
//! if a minimum of the parts do. The parts of a gang also wait on their hosts until the [`Barrier`]
//! gives them one start time.

use mesh30k_backoff::Backoff;
use mesh30k_ledger::types::TimeMs;
use mesh30k_types::time::MeshTimeUs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Maximum number of parts in a group. All of them are in progress at once.
pub const GROUP_PARTS_MAX: usize = 1_024;
/// Once the minimum is ready, the others get this much longer.
const GRACE_MS: u64 = 3_000;
/// How long the ready parts hold their resources while too few parts are ready, before jitter. It
/// grows with each yield, so that a gang can still gather in a busy pool.
const HOLD: Backoff = Backoff::from_millis(4_000, 300_000);
/// Multiplies the jitter of the backoff after a yield. Competing gangs then return further apart
/// than they left, so that one of them finds the hosts free.
const BACKOFF_JITTER_FACTOR: u64 = 3;
/// The time for the requester and the hosts to pass the decision on.
const LEAD_MS_MIN: u64 = 500;
/// The start time is this many round trips ahead, which allows for a retransmission.
const LEAD_ROUND_TRIPS: u64 = 3;
/// The decision is synced before it is sent, and may have to wait for a sync that is running.
const LEAD_SYNCS: u64 = 2;
/// Cap on the expected sync time. A longer sync was a stall, which says nothing about the next one.
const SYNC_MS_MAX: u64 = 4_000;

/// What a group has achieved so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GroupStatus {
    /// True if the task has one part for each member or agent, which is named after it.
    pub all: bool,
    /// Number of parts that must succeed, and with `compare` also agree.
    pub minimum: u32,
    /// Number of parts with exit code 0.
    pub succeeded: u32,
    /// The common start time T, once it is decided.
    pub start_at_us: Option<MeshTimeUs>,
    /// Number of parts whose hosts have reported a start.
    pub started: u32,
    /// The time from the first reported start to the last.
    pub spread_us: Option<u64>,
    /// The largest error bound of those hosts' clocks. `None` if one of them has no bound.
    pub clock_bound_us: Option<u32>,
    /// Present if the task compares its outputs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comparison: Option<Comparison>,
}

/// The vote on the outputs of a task with `compare`. Only parts with exit code 0 vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TaskComparison")]
pub struct Comparison {
    /// Number of parts with the most common output.
    pub agreeing: u32,
    /// Number of parts with another output.
    pub differing: u32,
    /// The first part with the output of two thirds of all parts. It is the task's result.
    pub majority_part: Option<u32>,
}

/// The start of a gang's part, as its host measured it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PartStart {
    /// The start minus T, on the host's mesh clock.
    pub error_us: i64,
    /// The error bound of that clock, if it is known.
    pub clock_bound_us: Option<u32>,
}

/// What a gang does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Wait,
    /// Start the ready parts, and give up the others.
    Start,
    /// Free the resources of the ready parts, and order no further ones for now. Another gang may
    /// need them.
    Yield,
    /// The minimum can no longer be met.
    Abort,
}

/// Decides when a gang starts.
///
/// Two gangs may each hold what the other needs. Their requesters do not know of each other, so a
/// randomised timeout breaks the deadlock. A gang then keeps yielding for a random time
/// (exponential backoff). Otherwise three gangs would pass the resources around for ever
/// (livelock).
#[derive(Clone, Debug)]
pub struct Barrier {
    minimum: usize,
    yields: u32,
    yield_at: Option<TimeMs>,
    yield_ends: Option<TimeMs>,
    has_resumed_early: bool,
    grace_ends: Option<TimeMs>,
}

impl GroupStatus {
    /// Returns whether enough parts have succeeded, and with `compare` also agree.
    pub const fn is_met(&self) -> bool {
        match self.comparison {
            Some(comparison) => comparison.majority_part.is_some(),
            None => self.succeeded >= self.minimum,
        }
    }
}

impl Barrier {
    /// Creates the barrier of a gang that needs `minimum` parts.
    pub const fn new(minimum: u32) -> Self {
        Self {
            minimum: minimum as usize,
            yields: 0,
            yield_at: None,
            yield_ends: None,
            has_resumed_early: false,
            grace_ends: None,
        }
    }

    /// Decides for a gang in which `open` parts have not failed, `ready` of them wait only for
    /// their start time, and `queued` of them are ordered but not ready.
    pub fn poll(
        &mut self,
        ready: usize,
        queued: usize,
        open: usize,
        random: u64,
        now: TimeMs,
    ) -> Decision {
        if open < self.minimum {
            return Decision::Abort;
        }

        // Enough parts are ready. The others get a grace period to join them.
        if ready >= self.minimum {
            let grace_ends = *self.grace_ends.get_or_insert(now.plus_ms(GRACE_MS));
            return if ready == open || now >= grace_ends {
                Decision::Start
            } else {
                Decision::Wait
            };
        }

        self.grace_ends = None;
        if self.yield_ends.is_some_and(|ends| now < ends) {
            if queued > 0 || self.has_resumed_early {
                return Decision::Yield;
            }
            // The last queued run is ready. The first time, assume that its host was only slow, and
            // keep the run.
            self.has_resumed_early = true;
            self.yield_ends = None;
        }

        if ready == 0 {
            self.yield_at = None;
            return Decision::Wait;
        }

        // Too few parts are ready. Hold their slots for a while, and then yield them, so that two
        // gangs cannot deadlock.
        let hold_ms = HOLD.delay_ms(self.yields);
        let jitter_ms = random.checked_rem(hold_ms).unwrap_or(0);
        let yield_at = *self
            .yield_at
            .get_or_insert(now.plus_ms(hold_ms).plus_ms(jitter_ms));
        if now < yield_at {
            return Decision::Wait;
        }

        self.yield_at = None;
        let backoff_ms = hold_ms.saturating_add(jitter_ms.saturating_mul(BACKOFF_JITTER_FACTOR));
        self.yield_ends = (queued > 0).then(|| now.plus_ms(backoff_ms));
        self.yields = self.yields.saturating_add(1);
        Decision::Yield
    }
}

/// Returns the start time for hosts of which the slowest has answered in `round_trip_ms`. The
/// requester's last sync took `sync_ms`.
pub fn start_time(round_trip_ms: u64, sync_ms: u64, now: MeshTimeUs) -> MeshTimeUs {
    let lead_ms = round_trip_ms
        .saturating_mul(LEAD_ROUND_TRIPS)
        .saturating_add(sync_ms.min(SYNC_MS_MAX).saturating_mul(LEAD_SYNCS))
        .saturating_add(LEAD_MS_MIN);
    now.plus_us(i64::try_from(lead_ms.saturating_mul(1_000)).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_stragglers_cause_a_grace_period() {
        assert_eq!(Barrier::new(2).poll(3, 0, 3, 0, TimeMs(0)), Decision::Start);
        let mut barrier = Barrier::new(2);
        assert_eq!(barrier.poll(2, 1, 3, 0, TimeMs(0)), Decision::Wait);
        assert_eq!(barrier.poll(2, 1, 3, 0, TimeMs(GRACE_MS)), Decision::Start);
    }

    #[test]
    fn start_time_allows_for_distance_and_a_slow_disk() {
        let leads_ms =
            [(0, 0), (600, 0), (0, 1_000), (0, u64::MAX)].map(|(round_trip_ms, sync_ms)| {
                start_time(round_trip_ms, sync_ms, MeshTimeUs(0)).0 / 1_000
            });
        assert_eq!(leads_ms, [500, 2_300, 2_500, 8_500]);
    }

    #[test]
    fn deadlocked_gangs_yield_at_different_times() {
        let yields_at = |random| {
            let mut barrier = Barrier::new(2);
            (0..10_000)
                .find(|ms| barrier.poll(1, 1, 2, random, TimeMs(*ms)) == Decision::Yield)
                .unwrap()
        };
        assert!(yields_at(100) < yields_at(900));
    }

    #[test]
    fn three_gangs_that_need_every_host_all_start() {
        // Each host's queue. The first gang in it has the host's only slot.
        let mut hosts = [vec![0_u64, 1, 2], vec![1, 0, 2], vec![2, 0, 1]];
        let mut gangs: Vec<_> = (0..3_u64).map(|gang| (gang, Barrier::new(3))).collect();
        for now in (0..10_000).step_by(100).map(TimeMs) {
            gangs.retain_mut(|(gang, barrier)| {
                let gang = *gang;
                let ready = hosts
                    .iter()
                    .filter(|queue| queue.first() == Some(&gang))
                    .count();
                let ordered = hosts.iter().filter(|queue| queue.contains(&gang)).count();
                let decision = barrier.poll(ready, ordered - ready, 3, gang * 1_000, now);
                for queue in &mut hosts {
                    match decision {
                        Decision::Wait if !queue.contains(&gang) => queue.push(gang),
                        Decision::Start | Decision::Yield if queue.first() == Some(&gang) => {
                            _ = queue.remove(0)
                        }
                        _ => {}
                    }
                }
                decision != Decision::Start
            });
        }
        assert!(gangs.is_empty(), "{hosts:?}");
    }

    proptest! {
        #[test]
        fn start_needs_the_minimum(steps in prop::collection::vec((0..6_usize, 0..3_usize, any::<u64>()), 1..50)) {
            let mut barrier = Barrier::new(4);
            for (second, (ready, unready, random)) in (0..).zip(steps) {
                let decision = barrier.poll(ready, unready, ready + unready, random, TimeMs(second * 1_000));
                prop_assert!(decision != Decision::Start || ready >= 4);
                prop_assert_eq!(decision == Decision::Abort, ready + unready < 4);
            }
        }
    }
}
