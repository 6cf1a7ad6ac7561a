//! Evaluates the result of a gather (scatter-gather). The gather succeeds if enough agents were on time. Otherwise this
//! module suggests remedies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::aggregate::Tally;
use crate::delay::ERROR_EDGES_US;

/// Default fraction of enrolled agents that must be ready, in parts per million.
pub const DEFAULT_READY_PPM: u32 = 950_000;
/// Default half-width of the on-time window around the target time, in microseconds.
pub const DEFAULT_WINDOW_US: i64 = 10_000;
const ONE_PPM: u64 = 1_000_000;

/// The success criteria of a gather.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatherRequest {
    /// Half-width of the on-time window around the target time, in microseconds. Rounded down to a histogram bucket
    /// edge.
    pub window_us: i64,
    /// Minimum fraction of enrolled agents that must release within the window, in parts per million.
    pub ready_ppm: u32,
}

/// Error returned for an invalid gather request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum GatherError {
    /// The required fraction is outside the range of 1 to 1,000,000 ppm.
    #[error("ready_ppm is {0}; it must be 1 to 1000000")]
    Ready(u32),
    /// The window is smaller than the finest histogram bucket.
    #[error("window_us is {window_us}; it must be at least {least_us}")]
    Window {
        window_us: i64,
        /// The smallest bucket edge of the histogram.
        least_us: i64,
    },
}

/// A suggested remedy for a gather that missed its threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Advice {
    /// Wait and query again: some agents are still in transit and may answer in the remaining time.
    Wait {
        /// Time until the event stops accepting late answers, in milliseconds.
        ms: i64,
        agents: u32,
    },
    /// Use a larger window. The gather would have succeeded with the suggested size.
    LargerWindow {
        /// Half the width of the window, in microseconds.
        window_us: i64,
    },
    /// Resolve the conflicts. Too many agents are in conflict for the required fraction to be reached.
    ResolveConflicts { agents: u32 },
    /// Ask other agents: too many of the selected ones will not answer.
    OtherAgents {
        /// Number of additional agents needed to reach the required fraction.
        agents: u32,
    },
}

/// The result of a gather.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum GatherOutcome {
    /// Enough agents released within the window.
    Success {
        /// Fraction of enrolled agents that released within the window, in parts per million.
        ready_ppm: u32,
    },
    /// Too few agents released within the window.
    Partial {
        /// Fraction of enrolled agents that released within the window, in parts per million.
        ready_ppm: u32,
        /// Suggested remedies, cheapest first. Empty if the data suggests none.
        advice: Vec<Advice>,
    },
}

impl GatherRequest {
    /// Validates the request.
    ///
    /// # Errors
    /// Returns a [`GatherError`] if a field is out of range.
    pub fn check(&self) -> Result<(), GatherError> {
        if self.ready_ppm == 0 || u64::from(self.ready_ppm) > ONE_PPM {
            return Err(GatherError::Ready(self.ready_ppm));
        }
        let least_us = ERROR_EDGES_US.first().copied().unwrap_or(1);
        if self.window_us < least_us {
            return Err(GatherError::Window { window_us: self.window_us, least_us });
        }
        Ok(())
    }

    /// Returns the effective window, which is the requested window rounded down to a histogram bucket edge.
    #[must_use]
    pub fn counted_window_us(&self) -> i64 {
        ERROR_EDGES_US.into_iter().take_while(|edge| *edge <= self.window_us).last().unwrap_or(0)
    }

    /// Evaluates a tally against the request. Rates are relative to all enrolled agents.
    ///
    /// `remaining_us` is the time until the event stops accepting late answers.
    ///
    /// # Errors
    /// Returns a [`GatherError`] if the request is out of range.
    pub fn judge(&self, tally: &Tally, remaining_us: i64) -> Result<GatherOutcome, GatherError> {
        self.check()?;
        let enrolled = u64::from(tally.sum(|c| c.enrolled));
        let in_window = tally.errors.within(self.window_us);
        let ready_ppm = ppm(in_window, enrolled);
        // A gather with no enrolled agents never succeeds.
        if enrolled > 0 && self.suffices(in_window, enrolled) {
            return Ok(GatherOutcome::Success { ready_ppm });
        }
        Ok(GatherOutcome::Partial { ready_ppm, advice: self.advice(tally, enrolled, in_window, remaining_us) })
    }

    fn suffices(&self, count: u64, enrolled: u64) -> bool {
        count.saturating_mul(ONE_PPM) >= u64::from(self.ready_ppm).saturating_mul(enrolled)
    }

    fn advice(&self, tally: &Tally, enrolled: u64, in_window: u64, remaining_us: i64) -> Vec<Advice> {
        let mut advice = Vec::new();
        let transit = tally.sum(|c| c.transit);
        let awaited = tally.awaited();
        let conflicts = tally.sum(|c| c.conflict);
        let wider = ERROR_EDGES_US.into_iter().find(|edge| self.suffices(tally.errors.within(*edge), enrolled));
        if let Some(window_us) = wider.filter(|edge| *edge > self.window_us && enrolled > 0) {
            advice.push(Advice::LargerWindow { window_us });
        }
        // Agents still in transit have already missed the window. Waiting helps only if their answers would let the
        // gather succeed with a wider window.
        let released = tally.errors.total();
        let could = self.suffices(released.saturating_add(u64::from(awaited)), enrolled);
        if wider.is_none() && awaited > 0 && remaining_us > 0 && could {
            advice.push(Advice::Wait {
                ms: remaining_us.saturating_add(999).checked_div(1_000).unwrap_or(0),
                agents: awaited,
            });
        }
        if conflicts > 0 && !self.suffices(enrolled.saturating_sub(u64::from(conflicts)), enrolled) {
            advice.push(Advice::ResolveConflicts { agents: conflicts });
        }
        let wanted = u64::from(self.ready_ppm).saturating_mul(enrolled).div_ceil(ONE_PPM);
        let missing = u32::try_from(wanted.saturating_sub(in_window)).unwrap_or(u32::MAX).min(transit);
        if missing > 0 && (remaining_us <= 0 || !could) {
            advice.push(Advice::OtherAgents { agents: missing });
        }
        advice
    }
}

fn ppm(part: u64, whole: u64) -> u32 {
    let share = part.saturating_mul(ONE_PPM).checked_div(whole).unwrap_or(0);
    u32::try_from(share).unwrap_or(u32::MAX)
}
