//! Estimates the offset of one remote clock (the child) from one time source. The estimator applies
//! a minimum-delay filter to a ring buffer of timestamp exchanges.

use std::cmp::Reverse;
use std::collections::VecDeque;

use mesh30k_types::time::{LocalTimeUs, MeshTimeUs};

use super::exchange::{Exchange, RejectCounts, SampleError};
use super::skew::{SkewFit, fit_skew};

/// Number of exchanges kept per link.
pub const RING_LEN: usize = 64;
/// Assumed drift before a clock rate has been fitted, in ppm.
pub const RHO_UNFITTED_PPM: f64 = 15.0;
/// Assumed residual drift after a clock rate has been fitted, in ppm.
pub const RHO_FITTED_PPM: f64 = 2.0;
/// Assumed frequency wander between fits of the clock rate, in ppm per second. The value covers the
/// effect of room temperature on a quartz oscillator, with a margin.
const RATE_WANDER_PPM_PER_S: f64 = 0.01;
/// Once the ring buffer is full, the clock rate is refitted after this many exchanges.
const REFIT_EVERY: u8 = 8;
/// Age at which a minimum round trip expires.
const MIN_WINDOW_US: i64 = 15 * 60 * 1_000_000;
/// Number of consecutive exchanges needed to confirm a large clock step. The error interval of each
/// exchange must lie outside that of the estimate.
const STEP_CONFIRMATIONS: usize = 3;
/// Number of consecutive outliers needed to confirm a clock step smaller than the round trip. More
/// evidence is needed than for a large step, because a change in path asymmetry has the same
/// effect.
const SMALL_STEP_CONFIRMATIONS: usize = 8;
/// Number of recent exchanges used to measure the current minimum round trip. Queueing and
/// rerouting can keep it far above the long-term minimum.
const RECENT: usize = 8;
const RECENT_US: i64 = 60_000_000;
/// Allowance for queueing delay in the minimum round trip, as a fraction of that round trip.
const PATH_CHANGE: f64 = 0.03;
/// If the child takes longer than this to reply, its clock may have been stepped during the
/// exchange.
const LONG_WORK_US: i64 = 5_000;
/// Outlier tolerances: the first constant allows for clock drift (ppm), and the second for timer
/// error (microseconds).
const STEP_DRIFT_PPM: f64 = 100.0;
const STEP_FLOOR_US: f64 = 1_000.0;

/// Estimated offset of a child's clock from mesh time at one instant.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClockEstimate {
    /// Child's clock minus mesh time, in microseconds.
    pub offset_us: f64,
    /// Difference in clock rate, in ppm. Zero until a rate has been fitted.
    pub skew_ppm: f64,
    /// The time at which `offset_us` is valid.
    pub at: MeshTimeUs,
    /// Typical error of `offset_us` (one standard deviation), in microseconds.
    pub sigma_us: f64,
    /// Hard bound on the error relative to the time source, in microseconds.
    pub bound_us: f64,
    /// Minimum round trip in the window, in microseconds.
    pub delay_min_us: f64,
    /// Number of exchanges that the estimate is based on.
    pub samples: usize,
}

impl ClockEstimate {
    /// Extrapolates the offset to `at`, using the fitted rate.
    pub fn offset_at_us(&self, at: MeshTimeUs) -> f64 {
        self.offset_us + self.skew_ppm * at.since_us(self.at) as f64 / 1e6
    }

    /// Converts the mesh time `at` to the child's clock.
    pub fn to_local(&self, at: MeshTimeUs) -> LocalTimeUs {
        at.to_local(self.offset_at_us(at))
    }

    /// Converts `local`, a reading of the child's clock, to mesh time.
    pub fn to_mesh(&self, local: LocalTimeUs) -> MeshTimeUs {
        // Use the unextrapolated offset as a first approximation. The skew is below 200 ppm, so one
        // refinement is enough.
        let rough = local.to_mesh(self.offset_us);
        local.to_mesh(self.offset_at_us(rough))
    }
}

/// How strongly an exchange contradicts the offset estimate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contradiction {
    /// The error intervals of the exchange and the estimate do not overlap.
    Certain,
    /// The intervals overlap, but only a path change would explain the difference.
    Likely,
}

/// Estimates one child's clock offset from its recent exchanges with one time source.
#[derive(Clone, Debug, Default)]
pub struct ClockLink {
    ring: VecDeque<Exchange>,
    /// The best exchange evicted from `ring`. It remains a candidate for `best`.
    best_evicted: Option<Exchange>,
    /// The exchange with the smallest error bound (half the round trip plus the clock drift since
    /// then). All bounds grow at the same rate, so only a new exchange can change this field.
    best: Option<Exchange>,
    /// The minimum round trip and the time of its measurement. It expires after `MIN_WINDOW_US`.
    min_round_trip: Option<(i64, MeshTimeUs)>,
    /// Number of exchanges accepted since the last refit.
    unfitted: u8,
    skew: Option<SkewFit>,
    /// Time of the last update to the error of `skew`.
    fitted: Option<MeshTimeUs>,
    /// Consecutive outliers, which are held back until a clock step is confirmed or ruled out.
    suspects: Vec<Exchange>,
    /// Number of trailing entries in `suspects` that are classified as `Contradiction::Certain`.
    certain: usize,
    steps: u64,
    rejected: RejectCounts,
}

impl ClockLink {
    pub fn new() -> Self {
        Self::default()
    }

    /// Records one exchange.
    ///
    /// # Errors
    /// Returns the reason if the exchange is rejected. Rejections are also counted.
    pub fn record(&mut self, exchange: Exchange) -> Result<(), SampleError> {
        let checked = match exchange.check() {
            Ok(()) if self.is_duplicate(&exchange) => Err(SampleError::Duplicate {
                sent_at: exchange.t1,
            }),
            checked => checked,
        };
        if let Err(error) = checked {
            self.rejected.count(error);
            return Err(error);
        }

        if self.may_span_step(&exchange) {
            self.rejected.too_good = self.rejected.too_good.saturating_add(1);
            return Ok(());
        }

        match self.contradiction(&exchange) {
            Some(how) => self.hold_over(exchange, how),
            None => {
                self.suspects.clear();
                self.certain = 0;
                self.accept(exchange);
            }
        }
        Ok(())
    }

    fn is_duplicate(&self, exchange: &Exchange) -> bool {
        // An exchange sent after the newest stored one cannot be a duplicate.
        let may_be_held = self
            .ring
            .back()
            .is_some_and(|newest| exchange.t1 <= newest.t1);
        may_be_held && self.ring.iter().any(|held| held.t1 == exchange.t1)
    }

    /// Returns `true` if the exchange would set a new minimum round trip although the child was
    /// slow to reply.
    ///
    /// If the child's clock steps forward while it processes the request, the round trip appears
    /// too short and the offset matches neither the old nor the new clock. The minimum filter would
    /// then prefer this exchange to all others.
    fn may_span_step(&self, exchange: &Exchange) -> bool {
        let is_shortest = self
            .delay_min_us(exchange.t4)
            .is_some_and(|least_us| (exchange.delay_us() as f64) < least_us);
        is_shortest && exchange.t3.since_us(exchange.t2) > LONG_WORK_US
    }

    fn accept(&mut self, exchange: Exchange) {
        let rho_ppm = self.rho_ppm();
        let previous_evicted = self.best_evicted;

        let evicted = if self.ring.len() >= RING_LEN {
            self.ring.pop_front()
        } else {
            None
        };
        if let Some(old) = evicted {
            self.keep_if_better(old, exchange.t4);
        }
        self.ring.push_back(exchange);
        self.unfitted = self.unfitted.saturating_add(1);

        // Once the ring buffer is full, one more exchange barely changes the fitted rate, so refit
        // only occasionally.
        if self.ring.len() < RING_LEN || self.unfitted >= REFIT_EVERY {
            self.refit();
            self.unfitted = 0;
        }

        // The minimum and the best sample may be among the exchanges that were just dropped.
        let replaced = previous_evicted.filter(|old| self.best_evicted != Some(*old));
        let dropped = [evicted, replaced];
        self.update_minimum(exchange, dropped);
        self.update_best(exchange, dropped, rho_ppm);
    }

    /// Updates the minimum round trip after `new` was added. `dropped` holds any exchanges that were
    /// evicted.
    fn update_minimum(&mut self, new: Exchange, dropped: [Option<Exchange>; 2]) {
        let new_us = new.delay_us();
        let now = new.t4;
        let is_still_valid =
            |us: i64, at| is_fresh(at, now) && dropped.iter().flatten().all(|e| e.delay_us() > us);
        self.min_round_trip = match self.min_round_trip {
            Some((us, _)) if new_us <= us => Some((new_us, now)),
            Some((us, at)) if is_still_valid(us, at) => Some((us, at)),
            _ => self.find_min_round_trip(now),
        };
    }

    /// Updates `best` after `new` was added. A full scan is usually unnecessary: while the drift
    /// bound `rho_ppm` is unchanged, all error bounds grow equally.
    fn update_best(&mut self, new: Exchange, dropped: [Option<Exchange>; 2], rho_ppm: f64) {
        let is_same_rate = self.rho_ppm().to_bits() == rho_ppm.to_bits();
        let cost_us = |e: &Exchange| cost_us(e, 0.0, rho_ppm, new.t4);
        self.best = match self.best {
            Some(best) if is_same_rate && !dropped.contains(&Some(best)) => {
                Some(if cost_us(&new) < cost_us(&best) {
                    new
                } else {
                    best
                })
            }
            _ => self.cheapest(new.t4),
        };
    }

    fn cheapest(&self, now: MeshTimeUs) -> Option<Exchange> {
        let rho = self.rho_ppm();
        self.candidates()
            .map(|e| (e, cost_us(e, 0.0, rho, now)))
            .min_by(|(_, a), (_, b)| a.total_cmp(b))
            .map(|(e, _)| *e)
    }

    /// Returns the estimate at `now`, or `None` before the first exchange.
    pub fn estimate(&self, now: MeshTimeUs) -> Option<ClockEstimate> {
        let delay_min_us = self.delay_min_us(now)?;
        let rho = self.rho_ppm();
        let best = self.best.as_ref()?;
        let drift_us = rho * age_us(best, now) / 1e6;
        let delay = best.delay_us() as f64;
        let skew_ppm = self.skew.map_or(0.0, |s| s.ppm);
        Some(ClockEstimate {
            offset_us: best.offset_us() + skew_ppm * signed_age_us(best, now) / 1e6,
            skew_ppm,
            at: now,
            sigma_us: 0.05 * delay_min_us + (delay - delay_min_us) / 2.0 + drift_us,
            bound_us: delay / 2.0 + drift_us,
            delay_min_us,
            samples: self.ring.len(),
        })
    }

    /// Returns the newest outlier if a clock step is suspected but not yet confirmed.
    pub fn suspect(&self) -> Option<&Exchange> {
        self.suspects.last()
    }

    /// Uses a report from the child's time service to confirm or rule out a suspected clock step.
    ///
    /// The step is confirmed if the report contradicts the old estimate and agrees with the newest
    /// exchange. It is ruled out if the report is clearly closer to the old estimate, by more than
    /// the report's error bound. In that case only the network path has changed. On a long path, an
    /// imprecise report is consistent with both cases and has no effect.
    pub fn on_time_service_report(&mut self, now: MeshTimeUs, offset_us: f64, bound_us: f64) {
        let (Some(known), Some(suspect)) = (self.estimate(now), self.suspects.last().copied())
        else {
            return;
        };

        let from_estimate_us = (offset_us - known.offset_us).abs();
        let from_suspect_us = (offset_us - suspect.offset_us()).abs();
        if from_estimate_us > known.bound_us + bound_us {
            if from_suspect_us <= suspect.delay_us() as f64 / 2.0 + bound_us {
                self.suspects = vec![suspect];
                self.restart_after_step();
            }
        } else if self.certain == 0 && from_estimate_us + bound_us <= from_suspect_us {
            for exchange in std::mem::take(&mut self.suspects) {
                self.accept(exchange);
            }
        }
    }

    /// Shifts the stored exchanges after the parent's clock was corrected by `by_us`.
    pub fn correct(&mut self, by_us: i64) {
        let kept = [&mut self.best_evicted, &mut self.best]
            .into_iter()
            .flatten();
        for exchange in self.ring.iter_mut().chain(&mut self.suspects).chain(kept) {
            *exchange = exchange.corrected(by_us);
        }
        self.min_round_trip = self.min_round_trip.map(|(us, at)| (us, at.plus_us(by_us)));
    }

    /// Returns the number of exchanges in the ring.
    pub fn len(&self) -> usize {
        self.ring.len()
    }

    /// Returns `true` if no exchange has been recorded.
    pub fn is_empty(&self) -> bool {
        self.ring.is_empty()
    }

    /// Returns the fitted clock rate, if any.
    pub fn skew(&self) -> Option<SkewFit> {
        self.skew
    }

    /// Returns the counts of rejected exchanges.
    pub fn rejected(&self) -> RejectCounts {
        self.rejected
    }

    /// Returns the number of clock steps detected.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    fn candidates(&self) -> impl Iterator<Item = &Exchange> {
        self.ring.iter().chain(self.best_evicted.iter())
    }

    fn rho_ppm(&self) -> f64 {
        self.skew.map_or(RHO_UNFITTED_PPM, |s| {
            (2.0 * s.error_ppm).clamp(RHO_FITTED_PPM, RHO_UNFITTED_PPM)
        })
    }

    fn delay_min_us(&self, now: MeshTimeUs) -> Option<f64> {
        let least = self
            .min_round_trip
            .filter(|(_, at)| is_fresh(*at, now))
            .or_else(|| self.find_min_round_trip(now));
        least.map(|(us, _)| us as f64)
    }

    fn find_min_round_trip(&self, now: MeshTimeUs) -> Option<(i64, MeshTimeUs)> {
        let least = |exchanges: &mut dyn Iterator<Item = &Exchange>| {
            exchanges
                .map(|e| (e.delay_us(), e.t4))
                .min_by_key(|(us, at)| (*us, Reverse(*at)))
        };
        let of_window = least(&mut self.candidates().filter(|e| is_fresh(e.t4, now)));
        of_window.or_else(|| least(&mut self.candidates()))
    }

    fn keep_if_better(&mut self, old: Exchange, now: MeshTimeUs) {
        let rho = self.rho_ppm();
        let fresh = self.best_evicted.filter(|k| is_fresh(k.t4, now));
        self.best_evicted = match fresh {
            Some(kept) if cost_us(&kept, 0.0, rho, now) <= cost_us(&old, 0.0, rho, now) => {
                Some(kept)
            }
            _ => Some(old),
        };
    }

    /// Checks whether the exchange contradicts the current estimate.
    fn contradiction(&self, exchange: &Exchange) -> Option<Contradiction> {
        let estimate = self.estimate(exchange.t4)?;
        let best = self.best.as_ref()?;
        let last = self.ring.back().map_or(0.0, |e| age_us(e, exchange.t4));

        let gap = (exchange.offset_us() - estimate.offset_us).abs();
        let slack = STEP_DRIFT_PPM * last / 1e6 + STEP_FLOOR_US;
        let delay = exchange.delay_us() as f64;
        if gap > estimate.bound_us + delay / 2.0 + slack {
            return Some(Contradiction::Certain);
        }

        // Skip step detection while there are too few samples to trust the minimum round trip. Also
        // skip it for an exchange with a new minimum round trip, which is the best evidence of the
        // offset.
        if self.ring.len() < SMALL_STEP_CONFIRMATIONS || delay <= estimate.delay_min_us {
            return None;
        }

        // On an unchanged path, two offsets can differ only by the queueing delay above the minimum
        // round trip.
        let queued = (delay + best.delay_us() as f64) / 2.0 - estimate.delay_min_us;
        let contradicts = gap > queued + PATH_CHANGE * estimate.delay_min_us + slack;
        (contradicts || self.contradicts_recent(exchange, slack)).then_some(Contradiction::Likely)
    }

    /// Compares the exchange with the fastest recent exchange. Returns `true` if their offsets
    /// differ by more than queueing delay can explain.
    ///
    /// This detects a clock step even during sustained queueing. A step changes only the offset,
    /// whereas queueing also changes the round trip.
    fn contradicts_recent(&self, exchange: &Exchange, slack_us: f64) -> bool {
        let recent = self
            .ring
            .iter()
            .rev()
            .take(RECENT)
            .filter(|e| exchange.t4.since_us(e.t4) <= RECENT_US);
        let Some(floor) = recent.min_by_key(|e| e.delay_us()) else {
            return false;
        };
        let skew_ppm = self.skew.map_or(0.0, |s| s.ppm);
        let gap_us = (exchange.offset_us()
            - floor.offset_us()
            - skew_ppm * age_us(floor, exchange.t4) / 1e6)
            .abs();
        let floor_us = floor.delay_us() as f64;
        let queued_us = (exchange.delay_us() as f64 - floor_us).abs() / 2.0;
        gap_us > queued_us + PATH_CHANGE * floor_us + slack_us
    }

    /// Keeps the old estimate (holdover) until several consecutive exchanges contradict it. The
    /// function then assumes a clock step and discards all earlier samples.
    fn hold_over(&mut self, exchange: Exchange, how: Contradiction) {
        self.suspects.push(exchange);
        self.certain = if how == Contradiction::Certain {
            self.certain.saturating_add(1)
        } else {
            0
        };
        if self.certain >= STEP_CONFIRMATIONS || self.suspects.len() >= SMALL_STEP_CONFIRMATIONS {
            self.restart_after_step();
        }
    }

    fn restart_after_step(&mut self) {
        self.steps = self.steps.saturating_add(1);
        self.ring.clear();
        self.best_evicted = None;
        self.best = None;
        self.min_round_trip = None;
        self.certain = 0;
        self.skew = None;
        for exchange in std::mem::take(&mut self.suspects) {
            self.accept(exchange);
        }
    }

    /// Refits the clock rate. If queueing prevents a new fit, keeps the previous rate and increases
    /// its error.
    ///
    /// The previous rate remains useful because an oscillator's rate is stable. Without it, the
    /// offset of the best exchange, which may be minutes old, would not be adjusted for skew.
    fn refit(&mut self) {
        let last = self.ring.back().map(|e| e.t4);
        match (self.fit(), &mut self.skew) {
            (Some(fit), _) => {
                self.skew = Some(fit);
                self.fitted = last;
            }
            (None, Some(known)) => {
                let age_us = last
                    .zip(self.fitted)
                    .map_or(0, |(last, fitted)| last.since_us(fitted));
                known.error_ppm += RATE_WANDER_PPM_PER_S * age_us.max(0) as f64 / 1e6;
                self.fitted = last;
            }
            (None, None) => {}
        }
    }

    fn fit(&self) -> Option<SkewFit> {
        let last = self.ring.back()?.t4;
        let of_ring_us = self.ring.iter().map(Exchange::delay_us).min()?;
        // Compare with the long-term minimum round trip, not only with the minimum in the ring
        // buffer. Rerouting can move extra delay from one direction to the other, and the fit would
        // mistake that for skew.
        let of_window_us = self
            .min_round_trip
            .filter(|(_, at)| is_fresh(*at, last))
            .map_or(i64::MAX, |(us, _)| us);
        let minimum = of_ring_us.min(of_window_us) as f64;
        let allowance_us = (0.1 * minimum).max(2_000.0);

        let points: Vec<(f64, f64, f64)> = self
            .ring
            .iter()
            .map(|e| {
                (
                    e.t4.since_us(last) as f64 / 1e6,
                    e.offset_us(),
                    (e.delay_us() as f64 - minimum) / 2.0,
                )
            })
            .filter(|(_, _, noise_us)| *noise_us <= allowance_us)
            .collect();
        fit_skew(&points)
    }
}

fn is_fresh(at: MeshTimeUs, now: MeshTimeUs) -> bool {
    now.since_us(at) <= MIN_WINDOW_US
}

fn signed_age_us(exchange: &Exchange, now: MeshTimeUs) -> f64 {
    now.since_us(exchange.t4) as f64
}

fn age_us(exchange: &Exchange, now: MeshTimeUs) -> f64 {
    signed_age_us(exchange, now).max(0.0)
}

fn cost_us(exchange: &Exchange, delay_min_us: f64, rho_ppm: f64, now: MeshTimeUs) -> f64 {
    (exchange.delay_us() as f64 - delay_min_us) / 2.0 + rho_ppm * age_us(exchange, now) / 1e6
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn cached_best_and_minimum_match_full_scan() {
        let mut link = ClockLink::new();
        let mut bits = 7_u64;
        for turn in 0..2_000_i64 {
            bits = bits
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let at = turn * 5_000_000 + if turn > 1_000 { 1_000_000_000 } else { 0 };
            let forward = 2_000 + (bits >> 52) as i64;
            let back = 2_000 + (bits >> 40) as i64 % 4_096;
            let t2 = LocalTimeUs(at + forward);
            let t3 = LocalTimeUs(at + forward + 50);
            let exchange = Exchange {
                t1: MeshTimeUs(at),
                t2,
                t3,
                t4: MeshTimeUs(at + forward + 50 + back),
            };
            link.record(exchange).unwrap();
            let cost =
                |e: Option<Exchange>| e.map(|e| cost_us(&e, 0.0, link.rho_ppm(), exchange.t4));
            assert_eq!(
                cost(link.best),
                cost(link.cheapest(exchange.t4)),
                "turn {turn}"
            );
            assert!(
                link.candidates().any(|e| Some(*e) == link.best),
                "turn {turn}"
            );
            let later = exchange.t4.plus_us(400_000_000);
            for now in [exchange.t4, later] {
                let least = link.find_min_round_trip(now).map(|(us, _)| us as f64);
                assert_eq!(link.delay_min_us(now), least, "turn {turn}");
            }
        }
    }
}
