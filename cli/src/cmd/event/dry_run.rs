//! `mesh30k event cascade --dry-run`: plots the predicted share of agents on time against the lead
//! time.

use anyhow::Result;
use mesh30k_api::events::{CurvePoint, PlanAnswer};
use mesh30k_arrival_core::event::ALL_AGENTS_PPM;
use mesh30k_client::events::{self, EventRequest};
use mesh30k_terminal::{bar, count, grouped, millis};

use crate::output::percent;
use crate::render::Output;
use crate::session::Session;

const BAR_COLUMNS: usize = 48;
/// Minimum increase in the predicted share between two plotted points.
const STEP_PPM: u32 = 1_000;

pub(super) fn run(session: &Session, order: &EventRequest) -> Result<Output> {
    let plan = events::plan(&session.client()?, order)?;
    let mut out = Output::new(&plan);
    if plan.programs > 0 {
        let lead = millis(plan.at_us.saturating_sub(plan.now_us).unsigned_abs());
        out.line(format!(
            "{} would be asked to act in {lead}.",
            count(plan.programs as usize, "program")
        ));
    }

    if plan.curve.is_empty() {
        return Ok(out);
    }
    let emulated = grouped(plan.enrolled.saturating_sub(plan.programs));
    out.line(format!(
        "Share of {emulated} emulated agents predicted to act within ±10 ms of T, by lead time:"
    ));
    out.line("");
    out.lines(draw(&plan));
    Ok(out)
}

/// Draws the rising part of the curve and marks the planned T.
fn draw(plan: &PlanAnswer) -> Vec<String> {
    let lead_ms =
        u32::try_from(plan.at_us.saturating_sub(plan.now_us).max(0) / 1_000).unwrap_or(u32::MAX);

    let mut points: Vec<CurvePoint> = plan
        .curve
        .iter()
        .copied()
        .filter(|point| point.hit_ppm >= STEP_PPM && point.lead_ms != lead_ms)
        .collect();
    points.dedup_by(|next, drawn| next.hit_ppm.saturating_sub(drawn.hit_ppm) < STEP_PPM);
    points.push(CurvePoint {
        lead_ms,
        hit_ppm: plan.predicted_hit_ppm,
    });
    points.sort_by_key(|point| point.lead_ms);

    let rows = points.iter().map(|point| {
        let lead = grouped(point.lead_ms.into());
        let share = percent(point.hit_ppm);
        let bar = bar(point.hit_ppm.into(), ALL_AGENTS_PPM.into(), BAR_COLUMNS);
        let mark = if point.lead_ms == lead_ms {
            "  ← T"
        } else {
            ""
        };
        format!("{lead:>7} ms {share:>8}  {bar}{mark}")
    });
    rows.collect()
}

pub(super) fn share_ppm(text: &str) -> Result<u32, &'static str> {
    let ppm = text
        .strip_suffix('%')
        .and_then(|number| parse_fixed_point(number.trim_end(), 4))
        .and_then(|ppm| u32::try_from(ppm).ok());
    ppm.filter(|ppm| (1..=ALL_AGENTS_PPM).contains(ppm))
        .ok_or("expected a percentage above 0 and at most 100, such as 99.9%")
}

/// Parses a decimal with at most `digits` decimal places into an integer scaled by `10^digits`.
fn parse_fixed_point(text: &str, digits: u32) -> Option<u64> {
    let (whole, part) = text.split_once('.').unwrap_or((text, ""));
    let are_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !are_digits(whole) || !are_digits(part) || part.len() > digits as usize {
        return None;
    }
    let padded = format!("{whole}{part:0<width$}", width = digits as usize);
    padded.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_requires_percent_sign() {
        assert_eq!(
            (share_ppm("99.9%"), share_ppm("100 %")),
            (Ok(999_000), Ok(1_000_000))
        );
        for wrong in ["0.99", "99", "0%", "100.1%", "%"] {
            assert!(share_ppm(wrong).is_err(), "{wrong}");
        }
    }
}
