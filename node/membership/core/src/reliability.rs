//! Per-agent sliding windows for reliability (success rate) and drift (variability of impedance).
//! The agent's host maintains them.

use std::collections::VecDeque;

/// Pseudo-count of successes in the Beta prior, so that a new agent's reliability is neither 0 nor
/// 100 %.
pub const RELIABILITY_PRIOR_SUCCESSES: u64 = 9;
/// Pseudo-count of failures in the Beta prior.
pub const RELIABILITY_PRIOR_FAILURES: u64 = 1;
/// The mean of the prior. It ranks an agent without data, and is never shown.
pub const RELIABILITY_PRIOR_PPM: u32 = 900_000;
/// Number of reports from which drift is computed.
pub const DRIFT_WINDOW: usize = 32;

/// Time window for reliability.
const WINDOW_US: u64 = 3_600_000_000;
/// Maximum number of outcomes kept for reliability.
const OUTCOMES_MAX: usize = 1_024;

const PPM: u64 = 1_000_000;

/// Returns the reliability in ppm, from the successes and failures of the last hour and a
/// Beta(9, 1) prior. Without data, it is 900,000.
pub fn reliability_ppm(successes: u64, failures: u64) -> u32 {
    let good = u128::from(successes).saturating_add(u128::from(RELIABILITY_PRIOR_SUCCESSES));
    let all = good
        .saturating_add(u128::from(failures))
        .saturating_add(u128::from(RELIABILITY_PRIOR_FAILURES));
    u32::try_from(
        good.saturating_mul(u128::from(PPM))
            .checked_div(all)
            .unwrap_or(0),
    )
    .unwrap_or(u32::MAX)
}

/// An agent's recent successes and failures.
#[derive(Clone, Debug, Default)]
pub struct Outcomes {
    /// `(time, is_success)` pairs, oldest first.
    outcomes: VecDeque<(u64, bool)>,
}

impl Outcomes {
    /// Records the outcome of a work item.
    pub fn push(&mut self, now_us: u64, is_success: bool) {
        if self.outcomes.len() >= OUTCOMES_MAX {
            self.outcomes.pop_front();
        }
        self.outcomes.push_back((now_us, is_success));
    }

    /// Returns the success rate in the hour before `now_us`, smoothed with the Beta prior, or
    /// `None` without data.
    pub fn reliability_ppm(&self, now_us: u64) -> Option<u32> {
        let recent = self
            .outcomes
            .iter()
            .filter(|(at_us, _)| now_us.saturating_sub(*at_us) < WINDOW_US);
        let count = |wanted: bool| {
            recent
                .clone()
                .filter(|(_, is_success)| *is_success == wanted)
                .count() as u64
        };
        let successes = count(true);
        let failures = count(false);
        (successes > 0 || failures > 0).then(|| reliability_ppm(successes, failures))
    }
}

/// The changes of an agent's impedance over its last [`DRIFT_WINDOW`] reports.
#[derive(Clone, Debug, Default)]
pub struct DriftWindow {
    last_z_us: Option<u64>,
    changes_ppm: VecDeque<u32>,
}

impl DriftWindow {
    /// Creates an empty window.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records the impedance from the next report.
    pub fn push(&mut self, z_us: u64) {
        if let Some(last) = self.last_z_us.replace(z_us) {
            if self.changes_ppm.len() >= DRIFT_WINDOW {
                self.changes_ppm.pop_front();
            }
            self.changes_ppm.push_back(change_ppm(last, z_us));
        }
    }

    /// Returns the 95th percentile (nearest rank) of the relative change in impedance between
    /// consecutive reports, in ppm. Returns 0 before the second report.
    pub fn drift_ppm(&self) -> u32 {
        let mut sorted: Vec<u32> = self.changes_ppm.iter().copied().collect();
        sorted.sort_unstable();
        let rank = sorted.len().saturating_mul(95).div_ceil(100);
        sorted.get(rank.saturating_sub(1)).copied().unwrap_or(0)
    }
}

/// Returns `|b - a| / b` in ppm. A change to zero counts as 100 %.
pub(crate) fn change_ppm(a: u64, b: u64) -> u32 {
    if a == b {
        return 0;
    }
    let change = u128::from(a.abs_diff(b)).saturating_mul(u128::from(PPM));
    u32::try_from(change.checked_div(u128::from(b)).unwrap_or(u128::from(PPM))).unwrap_or(u32::MAX)
}
