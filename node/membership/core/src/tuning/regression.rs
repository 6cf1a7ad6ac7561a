//! Regression detection: a two-window test on a metric's daily values.
//!
//! The test compares the last three to seven days with all days before them. Each part of it
//! removes one source of false alarms:
//!
//! - *Daily cycles.* Only whole days are compared.
//! - *Incidents.* Every recent day must be bad, so an incident that spans midnight raises no alarm.
//!   Outliers in the baseline are winsorised, so an earlier incident hides no regression.
//! - *Autocorrelation.* The standard error and the degrees of freedom assume an AR(1) process.
//! - *Low traffic.* The standard error includes the sampling error of the recent days.
//! - *Repeated looks.* The result changes once a day, and [`MIN_Z_SCORE`] allows for a week of
//!   looks at every metric.
//! - *Trivial changes.* A day counts as bad only if it is worse than the baseline by a minimum
//!   effect.
//!
//! `testnet/sim/tests/it/suggestions.rs` measures the rates of false alarms and of detection.

use std::ops::RangeInclusive;

use mesh30k_ledger::features::governance::canary::{Measurement, Metric};
use mesh30k_types::time::TimeUs;

use super::DailyCounts;

/// The lengths of the recent window, in days.
const RECENT_DAYS: RangeInclusive<usize> = 3..=7;
const MIN_BASELINE_DAYS: usize = 7;
/// Number of days with data that the test needs.
pub const DAYS_NEEDED: usize = MIN_BASELINE_DAYS + *RECENT_DAYS.start();
/// The latest day with data must have started at most three days ago. An older regression may be
/// over.
const MAX_AGE_US: i64 = 3 * 86_400_000_000;
/// One-sided p = 0.00135. A week has 7 looks at each of 3 metrics, which gives 2.8 % (Bonferroni).
/// The five windows of one look overlap heavily, and count as one test.
const MIN_Z_SCORE: f64 = 3.0;
/// Limits of the estimated lag-1 autocorrelation. A few weeks of data tend to underestimate it.
const AUTOCORRELATION: (f64, f64) = (0.2, 0.8);
/// Converts a median absolute deviation to the standard deviation of a normal distribution.
const MAD_TO_SIGMA: f64 = 1.4826;
/// Baseline days are clamped to this many standard deviations around their median.
const WINSOR_SIGMAS: f64 = 3.0;
const PPM: f64 = 1e6;

/// A significant and lasting change of a metric for the worse.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Regression {
    pub metric: Metric,
    /// The median daily value before the change, in the metric's unit.
    pub baseline: u64,
    pub baseline_days: usize,
    /// The median daily value since the change, in the metric's unit.
    pub recent: u64,
    pub recent_days: usize,
    /// The significance of the change, in standard deviations of a normal distribution.
    pub z_score: f64,
}

impl DailyCounts {
    /// Returns the most significant regression of `metric` that began in the last seven days with
    /// data and still lasts.
    pub fn regression(&self, metric: Metric, now: TimeUs) -> Option<Regression> {
        let values = self.values(metric, now);
        values
            .last()
            .filter(|(day, _)| now.since_us(*day) <= MAX_AGE_US)?;
        let days: Vec<Day> = values
            .into_iter()
            .map(|(_, measurement)| Day::new(metric, measurement))
            .collect();
        let splits =
            RECENT_DAYS.filter_map(|recent| days.split_at_checked(days.len().checked_sub(recent)?));
        let regressions = splits.filter_map(|(baseline, recent)| compare(metric, baseline, recent));
        regressions.max_by(|a, b| a.z_score.total_cmp(&b.z_score))
    }
}

/// One day's value, with the transformed value that the test uses.
#[derive(Clone, Copy)]
struct Day {
    value: u64,
    /// The logarithm of the miss rate or the latency. Higher is worse, and the noise is about the
    /// same at every level.
    badness: f64,
    /// The variance of `badness` that is due to the limited number of samples.
    sampling_variance: f64,
}

impl Day {
    fn new(metric: Metric, Measurement { value, samples }: Measurement) -> Self {
        let samples = samples as f64;
        if metric.is_higher_better() {
            // Half a miss keeps the logarithm finite on a perfect day (the Haldane correction).
            let misses = samples * (1.0 - value as f64 / PPM) + 0.5;
            Self {
                value,
                badness: (misses / samples).ln(),
                sampling_variance: misses.recip(),
            }
        } else {
            Self {
                value,
                badness: (value as f64).ln_1p(),
                sampling_variance: samples.recip(),
            }
        }
    }
}

fn compare(metric: Metric, baseline: &[Day], recent: &[Day]) -> Option<Regression> {
    if baseline.len() < MIN_BASELINE_DAYS {
        return None;
    }

    let before = lower_median(baseline, |day| day.badness)?;
    let after = lower_median(recent, |day| day.badness)?;
    if !recent
        .iter()
        .all(|day| has_minimum_effect(metric, before.value, day.value))
    {
        return None;
    }

    let z_score = z_score(
        &winsorised(baseline, before.badness)?,
        after,
        recent.len() as f64,
    );
    (z_score >= MIN_Z_SCORE).then_some(Regression {
        metric,
        baseline: before.value,
        baseline_days: baseline.len(),
        recent: after.value,
        recent_days: recent.len(),
        z_score,
    })
}

/// A miss rate must rise by half and by 0.5 percentage points. A latency must rise by a quarter and
/// by 50 ms.
fn has_minimum_effect(metric: Metric, before: u64, after: u64) -> bool {
    let before = before as f64;
    let after = after as f64;
    if metric.is_higher_better() {
        before - after >= (0.5 * (PPM - before)).max(5_000.0)
    } else {
        after - before >= (0.25 * before).max(50.0)
    }
}

/// Returns by how many standard deviations `recent` lies above the mean of `baseline`. `recent` is
/// the median of the last `recent_days` days.
fn z_score(baseline: &[f64], recent: Day, recent_days: f64) -> f64 {
    let days = baseline.len() as f64;
    let mean = baseline.iter().sum::<f64>() / days;
    let squares: f64 = baseline.iter().map(|day| (day - mean).powi(2)).sum();
    let products: f64 = baseline
        .iter()
        .zip(baseline.iter().skip(1))
        .map(|(a, b)| (a - mean) * (b - mean))
        .sum();
    let rho =
        (products / squares.max(f64::MIN_POSITIVE)).clamp(AUTOCORRELATION.0, AUTOCORRELATION.1);

    let variance = squares / days / (1.0 - variance_of_mean(rho, days));
    let error = (variance * (variance_of_mean(rho, days) + variance_of_mean(rho, recent_days))
        + recent.sampling_variance / recent_days)
        .sqrt();
    let t = ((recent.badness - mean) / error).max(0.0);
    let freedom = (days - 1.0) * (1.0 - rho * rho) / (1.0 + rho * rho);

    // Converts Student's t to a normal deviate (Wallace 1959, "Bounds on normal approximations to
    // Student's and the chi-square distributions").
    (8.0 * freedom + 1.0) / (8.0 * freedom + 3.0) * (freedom * (t * t / freedom).ln_1p()).sqrt()
}

/// Returns the variance of the mean of `n` days of an AR(1) process, relative to that of one day.
fn variance_of_mean(rho: f64, n: f64) -> f64 {
    ((1.0 + rho) / (1.0 - rho) - 2.0 * rho * (1.0 - rho.powf(n)) / (n * (1.0 - rho).powi(2))) / n
}

fn winsorised(days: &[Day], median: f64) -> Option<Vec<f64>> {
    let deviation = |day: &Day| (day.badness - median).abs();
    let limit = WINSOR_SIGMAS * MAD_TO_SIGMA * deviation(&lower_median(days, deviation)?);
    Some(
        days.iter()
            .map(|day| day.badness.min(median + limit).max(median - limit))
            .collect(),
    )
}

fn lower_median(days: &[Day], key: impl Fn(&Day) -> f64) -> Option<Day> {
    let mut sorted = days.to_vec();
    sorted.sort_by(|a, b| key(a).total_cmp(&key(b)));
    sorted.get(days.len().checked_sub(1)? / 2).copied()
}
