//! Latency model of one agent: sliding windows of one-way delay and processing time, and the lead
//! time computed from them.
//!
//! The *spread* of a window is its 90th percentile minus its median. The parent module defines the
//! symbols in the formulas.

use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

use super::path::{MAX_SAMPLE_US, PathRing};
use super::prior::{ClassPrior, MAX_LEAD_US};
use super::ring::{QuantileRing, quantile};
use super::tail::TailReading;
use crate::clock::ClockEstimate;

/// Minimum number of samples before an agent's own statistics replace the prior of its class.
pub const MIN_SAMPLES: usize = 16;
/// Safety margin for a rarely exceeded network delay, as a multiple of the spread (90th percentile
/// minus median). With exponential queueing delay, 1 message in 50 exceeds the median plus this
/// margin.
const ONE_WAY_SPREADS: f64 = 2.0;
/// Safety margin for an almost never exceeded network delay, as a multiple of the spread. With
/// exponential queueing delay, 1 message in 1,000 exceeds the median plus this margin.
const DELIVERY_SPREADS: f64 = 4.0;
/// Lower limit on the spread (90th percentile minus median).
const MIN_SPREAD_US: f64 = 1_000.0;
/// Number of consecutive unanswered events after which an agent counts as down rather than slow.
pub const MAX_DOWN_STREAK: u8 = 3;
/// Lower and upper limits on the adaptive lead-time correction (see `DelayModel::learn`).
const CORRECTION_LOW: f64 = -2.0;
const CORRECTION_HIGH: f64 = 60.0;
/// Step sizes for the adaptive lead-time correction. The normal step of 0.5 achieves the on-time
/// target of 99.0 %. A step of 2 makes the correction fluctuate and achieves only 98.6 % over the
/// first 100 events. It is therefore used only for consecutive late results, which are unlikely to
/// be chance.
const CORRECTION_STEP: f64 = 0.5;
const REPEATED_STEP: f64 = 2.0;
/// Number of delay samples kept after a sudden change in the network delay (a change point).
const CHANGE_WINDOW: usize = 8;
/// After a sudden change in the network delay, the estimated spread is doubled for this many
/// samples.
const UNSETTLED_SAMPLES: u8 = 16;

/// Returns the processing time multiplier kappa = (1 + 0.5 w)(1 + 0.1 q), where w is the event's
/// work weight (`weight_milli` / 1000) and q is the queue depth.
pub fn kappa(weight_milli: u32, queue: u32) -> f64 {
    (1.0 + 0.5 * f64::from(weight_milli) / 1_000.0) * (1.0 + 0.1 * f64::from(queue))
}

/// An agent's latency statistics for one processing time multiplier (see [`kappa`]).
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct DelaySummary {
    /// Median of the total latency (network delay plus processing time).
    pub median_us: f64,
    /// Spread of the total latency: its 90th percentile minus its median.
    pub spread_us: f64,
    /// A one-way network delay that is rarely exceeded. Also used for the return path.
    pub way_us: f64,
    /// A one-way network delay that is almost never exceeded. The prepare message must be sent at
    /// least this long before the work starts.
    pub delivery_us: f64,
    /// Median processing time.
    pub work_us: f64,
    /// 90th percentile minus median of the processing time; at least 1 ms.
    pub work_spread_us: f64,
    /// Maximum lead time for the agent's class.
    pub lead_max_us: f64,
    /// Set once the network delay and the processing time each have [`MIN_SAMPLES`] samples.
    pub warm: bool,
}

/// Predicts the latency of one agent.
#[derive(Clone, Debug)]
pub struct DelayModel {
    path: PathRing,
    /// Cached statistics of `path`, updated on each sample. `None` until the clock offset is known.
    delay_stats: Option<DelayStats>,
    work: QuantileRing,
    correction: f64,
    missed_last: bool,
    silent: u8,
    unsettled: u8,
}

/// Cached median and spread of the network delays. They assume that the clock offset at time `at`
/// was `offset_us`. A new offset shifts all delays equally, so the cache can be adjusted instead of
/// recomputed.
#[derive(Clone, Copy, Debug)]
struct DelayStats {
    median_us: f64,
    spread_us: f64,
    at: MeshTimeUs,
    offset_us: f64,
}

impl Default for DelayModel {
    fn default() -> Self {
        Self::new()
    }
}

impl DelayModel {
    /// Creates a model without samples.
    pub fn new() -> Self {
        Self {
            path: PathRing::default(),
            delay_stats: None,
            work: QuantileRing::new(),
            correction: 0.0,
            missed_last: false,
            silent: 0,
            unsettled: 0,
        }
    }

    /// Records a sample of the one-way delay, for a message sent at `sent` (mesh time) and received
    /// at `received` (agent's clock). `clock` is the current estimate of the agent's clock, if any.
    pub fn record_delay(
        &mut self,
        sent: MeshTimeUs,
        received: LocalTimeUs,
        clock: Option<&ClockEstimate>,
    ) {
        self.path
            .push(sent, received.0.saturating_sub(sent.0) as f64);
        self.unsettled = self.unsettled.saturating_sub(1);
        self.silent = 0;
        self.delay_stats = clock.and_then(|clock| self.stats(clock));
    }

    /// Records a sample of the processing time, normalised by dividing `work_us` by the multiplier
    /// `kappa`.
    pub fn record_work(&mut self, work_us: f64, kappa: f64) {
        let b = work_us / kappa;
        if (0.0..MAX_SAMPLE_US).contains(&b) {
            self.work.push(b);
        }
    }

    /// Returns `true` once the network delay and the processing time each have [`MIN_SAMPLES`]
    /// samples. The class prior is then no longer used.
    pub fn is_measured(&self) -> bool {
        self.path.len() >= MIN_SAMPLES && self.work.len() >= MIN_SAMPLES
    }

    /// Computes the median and spread of the total latency, which is the network delay plus `kappa`
    /// times the processing time. The spread is at least 1 ms.
    ///
    /// `clock` converts raw timestamp differences to delays. If a window has fewer than
    /// [`MIN_SAMPLES`] samples, the values from `prior` are used instead, with the spread doubled.
    pub fn summary(
        &self,
        clock: Option<&ClockEstimate>,
        prior: &ClassPrior,
        kappa: f64,
    ) -> DelaySummary {
        let delays = match clock {
            Some(clock) if self.path.len() >= MIN_SAMPLES => self.delays(clock),
            _ => None,
        };
        let (delay_us, delay_spread_us) =
            delays.unwrap_or((prior.delay_us, 2.0 * prior.delay_spread_us));

        let own_work = self.work.len() >= MIN_SAMPLES;
        let works = if own_work { self.works() } else { None };
        let (work_us, work_spread_us) =
            works.unwrap_or((prior.work_us, 2.0 * prior.work_spread_us));

        let doubled = if self.unsettled > 0 { 2.0 } else { 1.0 };
        DelaySummary {
            median_us: delay_us + kappa * work_us,
            spread_us: (doubled * (delay_spread_us + kappa * work_spread_us)).max(MIN_SPREAD_US),
            way_us: (delay_us + doubled * ONE_WAY_SPREADS * delay_spread_us).max(0.0),
            delivery_us: (delay_us + doubled * DELIVERY_SPREADS * delay_spread_us)
                .clamp(0.0, MAX_LEAD_US),
            work_us: kappa * work_us,
            work_spread_us: (kappa * work_spread_us).max(MIN_SPREAD_US),
            lead_max_us: prior.lead_max_us,
            warm: delays.is_some() && own_work,
        }
    }

    /// Returns the lead time that the agent needs to be ARMED with probability `p`, capped at the
    /// class maximum.
    ///
    /// The formula is median + max(z + correction, 1/2) * spread, where z is the `p`-quantile of
    /// `tail`.
    pub fn lead_us(&self, summary: &DelaySummary, tail: &TailReading, p: f64) -> f64 {
        self.above_median_us((summary.median_us, summary.spread_us), tail, p)
            .min(summary.lead_max_us)
    }

    /// Returns how long before the target time the agent must start its work. This is the formula
    /// of [`Self::lead_us`] without the network delay. `works` is the class's distribution of
    /// processing times.
    pub fn start_us(&self, summary: &DelaySummary, works: &TailReading, p: f64) -> f64 {
        self.above_median_us((summary.work_us, summary.work_spread_us), works, p)
            .min(summary.lead_max_us)
    }

    fn above_median_us(
        &self,
        (median_us, spread_us): (f64, f64),
        tail: &TailReading,
        p: f64,
    ) -> f64 {
        let z = (tail.quantile(p) + self.correction).max(0.5);
        let lead = median_us + z * spread_us;
        if lead.is_finite() {
            lead.max(0.0)
        } else {
            f64::MAX
        }
    }

    /// Returns the probability that the agent is ARMED within `lead_us` of dispatch. This is the
    /// inverse of [`Self::lead_us`].
    pub fn armed_probability(
        &self,
        summary: &DelaySummary,
        tail: &TailReading,
        lead_us: f64,
    ) -> f64 {
        let z = |us: f64| (us - summary.median_us) / summary.spread_us;
        if lead_us >= summary.median_us {
            return tail.share_below(z(lead_us) - self.correction).max(0.5);
        }

        // `tail` covers only latencies above the median, so mirror the value. Latencies are roughly
        // log-normal, so half the median is as unlikely as twice the median.
        let mirrored_us = summary.median_us * summary.median_us / lead_us.max(f64::MIN_POSITIVE);
        (1.0 - tail.share_below(z(mirrored_us))).min(0.5)
    }

    /// Updates the adaptive lead-time correction after an event (adaptive conformal prediction).
    /// Set `missed` if the work took longer than [`Self::start_us`] allowed.
    ///
    /// After a miss, the correction rises by `p` times the step size. Otherwise it falls by (1 -
    /// `p`) times the step size. It stays between -2 and 60.
    pub fn learn(&mut self, missed: bool, p: f64) {
        let miss = if missed { 1.0 } else { 0.0 };
        let step = if missed && self.missed_last {
            REPEATED_STEP
        } else {
            CORRECTION_STEP
        };
        self.missed_last = missed;
        let next = self.correction + step * (miss - (1.0 - p.clamp(0.0, 1.0)));
        self.correction = next.clamp(CORRECTION_LOW, CORRECTION_HIGH);
    }

    /// Records that the agent did not answer an event.
    ///
    /// A missing answer says nothing about the processing time, so it does not count as a late
    /// result. One late result raises the lead time for about 100 events. If missing answers
    /// counted, a flapping host would push the lead time to its maximum.
    pub fn record_silence(&mut self) {
        self.silent = self.silent.saturating_add(1);
    }

    /// Returns `true` if the agent has not answered the last [`MAX_DOWN_STREAK`] events. Event
    /// plans do not wait for such an agent.
    pub fn is_down(&self) -> bool {
        self.silent >= MAX_DOWN_STREAK
    }

    /// Detects a sudden change in the network delay (a change point). A change is detected if the
    /// median of the last 8 delays differs from the median of all stored delays by more than three
    /// times the spread.
    ///
    /// After a change, the method drops the older samples, temporarily doubles the spread and
    /// returns `true`.
    pub fn detect_change(&mut self, clock: &ClockEstimate) -> bool {
        if self.path.len() < CHANGE_WINDOW.saturating_mul(3) || self.unsettled > 0 {
            return false;
        }
        let recent = self.path.newest_median_us(CHANGE_WINDOW, clock);
        let (Some(now), Some((before, spread_us))) = (recent, self.delays(clock)) else {
            return false;
        };
        let changed = (now - before).abs() > 3.0 * spread_us.max(MIN_SPREAD_US);
        if changed {
            self.path.keep_newest(CHANGE_WINDOW);
            self.delay_stats = self.stats(clock);
            self.unsettled = UNSETTLED_SAMPLES;
        }
        changed
    }

    /// Returns one sample of the total latency: the newest network delay plus the processing time
    /// sample selected by `turn`.
    pub fn paired_sample_us(&self, clock: &ClockEstimate, turn: usize) -> Option<f64> {
        let (_, delay_us) = self.path.newest(clock)?;
        let work = self.work.iter().nth(turn.checked_rem(self.work.len())?)?;
        Some(delay_us + work)
    }

    /// Returns the adaptive lead-time correction, as a multiple of the spread (see
    /// [`Self::learn`]).
    pub fn correction(&self) -> f64 {
        self.correction
    }

    /// Returns the numbers of stored delay samples and processing samples.
    pub fn samples(&self) -> (usize, usize) {
        (self.path.len(), self.work.len())
    }

    /// Returns the median and spread of the delays, adjusted to `clock`.
    fn delays(&self, clock: &ClockEstimate) -> Option<(f64, f64)> {
        let cached = self.delay_stats?;
        Some((
            cached.median_us + cached.offset_us - clock.offset_at_us(cached.at),
            cached.spread_us,
        ))
    }

    fn stats(&mut self, clock: &ClockEstimate) -> Option<DelayStats> {
        let (at, _) = self.path.newest(clock)?;
        let (median_us, ninetieth_us) = self.path.median_and_ninetieth_us(clock)?;
        Some(DelayStats {
            median_us,
            spread_us: ninetieth_us - median_us,
            at,
            offset_us: clock.offset_at_us(at),
        })
    }

    /// Returns the median and spread of the processing times.
    fn works(&self) -> Option<(f64, f64)> {
        let median = quantile(self.work.sorted(), 0.5)?;
        Some((median, quantile(self.work.sorted(), 0.9)? - median))
    }
}
