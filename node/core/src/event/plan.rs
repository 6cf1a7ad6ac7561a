//! How soon T can be, and what share will arrive at it: read off the curve of lead against hits that the leads report.

use thiserror::Error;

use super::lead_time_report::LeadTimeReport;
use super::params::ArrivalParams;
use super::spec::{ClassSet, Strategy};
use crate::delay::kappa;
use crate::time::{MeshTimeUs, round_us};

/// The share that is to arrive unless another is asked for, parts per million.
pub const DEFAULT_SURE_PPM: u32 = 990_000;
/// Everybody: the slowest agent has its time, and a standby after it.
pub const EVERYBODY_PPM: u32 = 1_000_000;
/// Of the misses that a wanted share allows, so many may be for lack of time. The rest is left to clocks, timers and losses.
const LATE_SHARE: f64 = 0.6;

/// What is asked of the mesh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlanInputs {
    /// The asked T; none for the earliest feasible one.
    pub target: Option<MeshTimeUs>,
    pub classes: ClassSet,
    pub strategy: Strategy,
    /// The share that is to arrive at T of a hold, parts per million.
    pub sure_ppm: u32,
    /// Weight of the work, thousandths; lead times are for weight zero and grow with kappa at most.
    pub weight_milli: u32,
    /// Time until the event reaches the orchestrator: signing, submission. Counted against the lead.
    pub slack_us: i64,
}

/// A T that can be kept.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Plan {
    pub target: MeshTimeUs,
    /// Earliest T at which the wanted share arrives.
    pub earliest: MeshTimeUs,
    /// Lead the mesh needs, slack included.
    pub needs_us: i64,
    /// Mean probability of a hit at `target`, over everybody enrolled.
    pub predicted_hit: f64,
    /// Agents the figures stand for.
    pub agents: u32,
}

/// Why there is no plan.
#[derive(Clone, Copy, Debug, PartialEq, Error)]
pub enum PlanError {
    /// T is too near.
    #[error(
        "insufficient lead: needs {needs_ms} ms, has {has_ms} ms; earliest T is {earliest}, predicted hit rate at the asked T is {predicted_hit:.3}"
    )]
    InsufficientLead {
        needs_ms: i64,
        has_ms: i64,
        earliest: MeshTimeUs,
        /// Mean probability of a hit at the asked T.
        predicted_hit: f64,
    },
    /// No agent of the asked classes is known.
    #[error("no agent of the asked classes is known to this node")]
    Nobody,
}

/// Plans from the report of the whole subtree as seen at the planning node.
///
/// # Errors
/// [`PlanError`]; it carries what the caller needs to decide otherwise.
pub fn plan(
    now: MeshTimeUs,
    report: &LeadTimeReport,
    params: &ArrivalParams,
    request: &PlanInputs,
) -> Result<Plan, PlanError> {
    let agents = report.agents(request.classes);
    if agents == 0 {
        return Err(PlanError::Nobody);
    }
    let longest_us = report.needed_us(request.classes, request.strategy) as f64 * kappa(request.weight_milli, 0);
    let longest_us = round_us(longest_us).saturating_add(request.slack_us.max(0));
    let needs_us = match request.strategy {
        Strategy::Hold => request.nearest_us(report, longest_us).saturating_add(params.hold_margin_us),
        Strategy::AtOnce => request.nearest_us(report, longest_us),
        Strategy::Throw => longest_us,
    };
    let earliest = now.plus_us(needs_us);
    let target = request.target.unwrap_or(earliest);
    let has_us = target.since_us(now);
    let predicted_hit = request.predicted_hit(report, has_us);
    if target < earliest {
        let needs_ms = ceil_ms(needs_us);
        let has_ms = has_us.checked_div(1_000).unwrap_or(0);
        return Err(PlanError::InsufficientLead { needs_ms, has_ms, earliest, predicted_hit });
    }
    Ok(Plan { target, earliest, needs_us, predicted_hit, agents })
}

impl PlanInputs {
    /// The share of everybody enrolled that arrives when T is `lead_us` away.
    #[must_use]
    pub fn predicted_hit(&self, report: &LeadTimeReport, lead_us: i64) -> f64 {
        let lead_us = lead_us.saturating_sub(self.slack_us.max(0)).max(0);
        let hits = report.selected(self.classes).map(|class| {
            let thrown = f64::from(class.throw_hits_milli) / 1_000.0;
            match self.strategy {
                Strategy::Hold | Strategy::AtOnce => class.hits(round_us(lead_us as f64 / kappa(self.weight_milli, 0))),
                Strategy::Throw if lead_us >= class.throw_us => thrown,
                Strategy::Throw => class.hits(lead_us).min(thrown),
            }
        });
        (hits.sum::<f64>() / f64::from(report.agents(self.classes).max(1))).clamp(0.0, 1.0)
    }

    /// The shortest lead for the wanted share, by bisection. The share is of those who would arrive with `longest_us`: no waiting
    /// brings the dead, or mends a clock.
    fn nearest_us(&self, report: &LeadTimeReport, longest_us: i64) -> i64 {
        if self.sure_ppm >= EVERYBODY_PPM {
            return longest_us;
        }
        let late = LATE_SHARE * (1.0 - f64::from(self.sure_ppm) / f64::from(EVERYBODY_PPM));
        let wanted = (1.0 - late) * self.predicted_hit(report, longest_us);
        let (mut short_us, mut enough_us) = (0_i64, longest_us);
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
