//! Event planning: derives the earliest target time and the predicted hit rate (the fraction of
//! agents on time) from the lead-time reports.

use mesh30k_types::time::{MeshTimeUs, round_us};
use thiserror::Error;

use super::lead_time_report::LeadTimeReport;
use super::params::ArrivalParams;
use super::spec::{ClassSet, Strategy};
use crate::delay::kappa;

/// Default fraction of agents that should release on time, in parts per million.
pub const DEFAULT_CONFIDENCE_PPM: u32 = 990_000;
/// 100 % in parts per million. With this value, the plan allows time for the slowest agent and then
/// for its standby.
pub const ALL_AGENTS_PPM: u32 = 1_000_000;
/// Fraction of the error budget (the allowed misses) allocated to insufficient lead time. The rest
/// is reserved for clock errors, late timers and message loss. The simulator's `lead` example shows
/// the effect on recorded delays.
const LATE_SHARE: f64 = 0.75;

/// The requirements that an event plan must meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlanInputs {
    /// Requested target time, or `None` for the earliest feasible one.
    pub target: Option<MeshTimeUs>,
    pub classes: ClassSet,
    pub strategy: Strategy,
    /// Required fraction of on-time agents, in parts per million.
    pub confidence_ppm: u32,
    /// Weight of the work, in thousandths. Reported lead times apply to a weight of zero, so the
    /// planner scales them by [`crate::delay::kappa`].
    pub weight_milli: u32,
    /// Time for signing and submitting the event to the orchestrator. It is deducted from the
    /// available lead time.
    pub slack_us: i64,
}

/// A feasible plan for an event.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Plan {
    pub target: MeshTimeUs,
    /// Earliest target time at which the requested fraction of agents is on time.
    pub earliest: MeshTimeUs,
    /// Lead time that the mesh needs, including the slack.
    pub needs_us: i64,
    /// Predicted fraction of the enrolled agents that are on time at `target`.
    pub predicted_hit: f64,
    /// Number of agents that the plan covers.
    pub agents: u32,
}

/// Error returned when an event cannot be planned.
#[derive(Clone, Copy, Debug, PartialEq, Error)]
pub enum PlanError {
    /// The requested target time is too soon.
    #[error(
        "insufficient lead time: needs {needs_ms} ms, has {has_ms} ms; the earliest target time is \
         {earliest}, and the predicted hit rate at the requested time is {predicted_hit:.3}"
    )]
    InsufficientLead {
        needs_ms: i64,
        has_ms: i64,
        earliest: MeshTimeUs,
        /// Predicted fraction of the agents that would be on time at the requested target time.
        predicted_hit: f64,
    },
    /// No agent of the requested classes is known.
    #[error("no agent of the requested classes is known to this node")]
    NoAgents,
}

/// Plans an event from `report`, which must cover the planning node's whole subtree.
///
/// # Errors
/// Returns a [`PlanError`] if no agents are known or the target time is too soon. In the second
/// case, the error contains the earliest feasible time.
pub fn plan(
    now: MeshTimeUs,
    report: &LeadTimeReport,
    params: &ArrivalParams,
    request: &PlanInputs,
) -> Result<Plan, PlanError> {
    let agents = report.agents(request.classes);
    if agents == 0 {
        return Err(PlanError::NoAgents);
    }

    let longest_us = request.longest_us(report);
    let needs_us = match request.strategy {
        Strategy::Hold => request
            .nearest_us(report, longest_us)
            .saturating_add(params.hold_margin_us),
        Strategy::AtOnce => request.nearest_us(report, longest_us),
        // The throw strategy needs only the agents' median latencies, so it never needs more lead
        // time than the hold strategy.
        Strategy::Throw => {
            let hold = PlanInputs {
                strategy: Strategy::Hold,
                ..*request
            };
            hold.nearest_us(report, hold.longest_us(report))
                .min(longest_us)
        }
    };

    let earliest = now.plus_us(needs_us);
    let target = request.target.unwrap_or(earliest);
    let has_us = target.since_us(now);
    let predicted_hit = request.predicted_hit(report, has_us);

    if target < earliest {
        let needs_ms = ceil_ms(needs_us);
        let has_ms = has_us.checked_div(1_000).unwrap_or(0);
        return Err(PlanError::InsufficientLead {
            needs_ms,
            has_ms,
            earliest,
            predicted_hit,
        });
    }

    Ok(Plan {
        target,
        earliest,
        needs_us,
        predicted_hit,
        agents,
    })
}

impl PlanInputs {
    /// Returns the predicted fraction of enrolled agents that release on time with a lead time of
    /// `lead_us`.
    pub fn predicted_hit(&self, report: &LeadTimeReport, lead_us: i64) -> f64 {
        let lead_us = lead_us.saturating_sub(self.slack_us.max(0)).max(0);
        let hits = report.selected(self.classes).map(|class| {
            let thrown = f64::from(class.throw_hits_milli) / 1_000.0;
            match self.strategy {
                Strategy::Hold | Strategy::AtOnce => {
                    class.hits(round_us(lead_us as f64 / kappa(self.weight_milli, 0)))
                }
                Strategy::Throw if lead_us >= class.throw_us => thrown,
                Strategy::Throw => class.hits(lead_us).min(thrown),
            }
        });

        (hits.sum::<f64>() / f64::from(report.agents(self.classes).max(1))).clamp(0.0, 1.0)
    }

    /// Returns the lead time that the slowest agent needs, including `slack_us`.
    fn longest_us(&self, report: &LeadTimeReport) -> i64 {
        let needed_us =
            report.needed_us(self.classes, self.strategy) as f64 * kappa(self.weight_milli, 0);
        round_us(needed_us).saturating_add(self.slack_us.max(0))
    }

    /// Finds the shortest lead time that achieves the requested on-time fraction, using binary
    /// search.
    ///
    /// The fraction excludes agents that would miss even with `longest_us`. Those agents are dead
    /// or have wrong clocks, so more lead time would not help.
    fn nearest_us(&self, report: &LeadTimeReport, longest_us: i64) -> i64 {
        if self.confidence_ppm >= ALL_AGENTS_PPM {
            return longest_us;
        }

        let late = LATE_SHARE * (1.0 - f64::from(self.confidence_ppm) / f64::from(ALL_AGENTS_PPM));
        let wanted = (1.0 - late) * self.predicted_hit(report, longest_us);

        let mut short_us = 0_i64;
        let mut enough_us = longest_us;
        while enough_us.saturating_sub(short_us) > 1 {
            let lead_us = short_us.midpoint(enough_us);
            if self.predicted_hit(report, lead_us) > wanted {
                enough_us = lead_us;
            } else {
                short_us = lead_us;
            }
        }
        enough_us
    }
}

fn ceil_ms(us: i64) -> i64 {
    us.saturating_add(999).checked_div(1_000).unwrap_or(0)
}
