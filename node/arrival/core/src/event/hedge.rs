//! Hedged requests: if an agent (the primary) is not ARMED in time, its work is also sent to a
//! standby.
//!
//! This module computes when to dispatch the standby, how early the primary must start, and how
//! many standbys an event may use.

use crate::delay::MAX_LEAD_US;

/// Extra margin on a standby's lead time to cover a late timer, in microseconds.
const HEDGE_TICK_US: f64 = 1_000.0;
/// A standby must receive its prepare message at least this long before the target time. The margin
/// leaves time to cancel the standby, because most late primaries finish soon afterwards. Hosts do
/// not process cancellations just before the target time, so without the margin both agents would
/// release.
const CANCEL_MARGIN_US: f64 = 60_000.0;
/// Unused hedge budget accumulates for up to this many events. Failures come in bursts, and a small
/// cluster's budget for one event may be less than one standby.
const SAVED_RUNS: i64 = 4;
/// The cost of one standby in budget units.
const ONE_PPM: i64 = 1_000_000;

/// Timing estimates for an agent (the primary) and its likely standby, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HedgeInputs {
    /// Start of the primary's work without hedging, as an interval before the target time.
    pub start_us: f64,
    /// A high quantile of the primary's processing time.
    pub work_us: f64,
    /// Network delay of the primary's ARMED message to the cluster lead.
    pub up_us: f64,
    /// A high quantile of the standby's network delay plus processing time.
    pub standby_us: f64,
    /// One-way network delay to the standby.
    pub standby_delay_us: f64,
    /// Time needed to transfer release permission to the standby, measured from its ARMED message.
    /// Zero unless the event has side effects.
    pub handover_us: f64,
}

/// The schedule of an agent (the primary) and its standby.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HedgePlan {
    /// The primary starts work this long before the target time.
    pub start_us: f64,
    /// The standby is dispatched this long before the target time, unless the primary has reported
    /// ARMED.
    pub ahead_us: f64,
}

/// Computes when the primary starts work and when its standby is dispatched.
///
/// The standby must be able to finish by the target time, allowing for the handover and 1 ms of
/// timer slack. There must also be time to cancel it.
///
/// The primary's ARMED message must reach the cluster lead before the standby is dispatched. The
/// primary also starts at least `start_us` before the target time. Its network delay is ignored,
/// because its prepare message arrives in advance.
pub fn hedge_plan(inputs: &HedgeInputs) -> HedgePlan {
    let needs_us = inputs.standby_us + inputs.handover_us + HEDGE_TICK_US;
    let ahead_us = needs_us.max(inputs.standby_delay_us + CANCEL_MARGIN_US);
    let start_us = (inputs.work_us + inputs.up_us + ahead_us).min(MAX_LEAD_US);
    HedgePlan {
        start_us: inputs.start_us.max(start_us),
        ahead_us,
    }
}

/// Token bucket that limits how many standbys a cluster lead dispatches. Each event adds tokens,
/// and unused tokens accumulate for a few events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HedgeBudget {
    saved_ppm: i64,
    capacity_ppm: i64,
    opened: bool,
}

impl HedgeBudget {
    /// Refills the budget at the start of an event with `enrolled` agents.
    pub fn open_run(&mut self, enrolled: usize, budget_ppm: u32) {
        let share = i64::try_from(enrolled)
            .unwrap_or(i64::MAX)
            .saturating_mul(i64::from(budget_ppm));
        self.capacity_ppm = if share == 0 {
            0
        } else {
            share.saturating_mul(SAVED_RUNS).max(ONE_PPM)
        };
        self.saved_ppm = if self.opened {
            self.saved_ppm.saturating_add(share).min(self.capacity_ppm)
        } else {
            self.capacity_ppm
        };
        self.opened = true;
    }

    /// Consumes one token for a standby, or returns `false` if the budget is exhausted. `so_far` is
    /// the number of standbys already used in this event.
    pub fn take(&mut self, so_far: usize) -> bool {
        let left = self.saved_ppm.saturating_sub(ONE_PPM);
        // Events may overlap. Enforce a per-event limit so that one event cannot consume the tokens
        // added by a later one.
        let event_cost_ppm = i64::try_from(so_far)
            .unwrap_or(i64::MAX)
            .saturating_add(1)
            .saturating_mul(ONE_PPM);
        if left < 0 || event_cost_ppm > self.capacity_ppm {
            return false;
        }
        self.saved_ppm = left;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lead_time_covers_primary_ack_and_standby() {
        let inputs = HedgeInputs {
            start_us: 100_000.0,
            work_us: 80_000.0,
            up_us: 20_000.0,
            standby_us: 90_000.0,
            standby_delay_us: 10_000.0,
            handover_us: 0.0,
        };
        let plan = hedge_plan(&inputs);
        assert_eq!((plan.start_us, plan.ahead_us), (191_000.0, 91_000.0));
        let fast = hedge_plan(&HedgeInputs {
            standby_us: 20_000.0,
            ..inputs
        });
        assert_eq!(
            (fast.start_us, fast.ahead_us),
            (170_000.0, 70_000.0),
            "leaves time to cancel"
        );
        let plan = hedge_plan(&HedgeInputs {
            start_us: 900_000.0,
            handover_us: 50_000.0,
            ..inputs
        });
        assert_eq!((plan.start_us, plan.ahead_us), (900_000.0, 141_000.0));
    }

    #[test]
    fn budget_bounds_average_rate_and_bursts() {
        let mut budget = HedgeBudget::default();
        let mut used: u32 = 0;
        for run in 0..200 {
            budget.open_run(30, 50_000);
            let before = used;
            while budget.take((used - before) as usize) {
                used += 1;
            }
            assert!(used - before <= 6, "run {run}");
        }
        assert!((f64::from(used) - 6.0) <= 200.0 * 1.5 + 1.0, "{used}");
        assert!(f64::from(used) >= 199.0 * 1.5, "{used}");
    }

    #[test]
    fn overlapping_events_keep_separate_limits() {
        let mut budget = HedgeBudget::default();
        budget.open_run(30, 50_000);
        assert!((0..6).all(|n| budget.take(n)));
        budget.open_run(30, 50_000);
        assert!(!budget.take(6), "the first event has reached its limit");
        assert!(budget.take(0), "the second event has its own limit");
    }

    #[test]
    fn single_agent_hedges_occasionally_zero_budget_never() {
        let mut budget = HedgeBudget::default();
        budget.open_run(1, 50_000);
        assert!(budget.take(0) && !budget.take(1));
        budget.open_run(1, 50_000);
        assert!(!budget.take(0));
        let mut none = HedgeBudget::default();
        none.open_run(30_000, 0);
        assert!(!none.take(0));
    }
}
