//! The progress of a canary, as `mesh30k gov show` prints it.

use mesh30k_api::tuning::{CanaryReportRow, CanaryRow, CanarySectorRow};
use mesh30k_ledger::features::governance::canary::{Measurement, SectorVerdict};
use mesh30k_ledger::features::governance::{Metric, ProposalStatus};
use mesh30k_ledger::types::TimeMs;
use mesh30k_terminal::from_now;

/// Returns one sentence about the canary's stage, and one for each sector.
pub(super) fn sentences(row: &CanaryRow, now: TimeMs) -> Vec<String> {
    let time = |time: TimeMs| format!("{time} ({})", from_now(now, time));
    let stage = match row.status {
        ProposalStatus::Canary if now < row.ends_at => {
            format!("measuring until {}", time(row.ends_at))
        }
        ProposalStatus::Canary => {
            format!("waiting for reports, at most until {}", time(row.deadline))
        }
        ProposalStatus::Executed => "widened to the whole mesh".to_owned(),
        _ => "rolled back".to_owned(),
    };

    let sectors = row
        .sectors
        .iter()
        .map(|sector| sector_sentence(sector, row));
    std::iter::once(stage).chain(sectors).collect()
}

fn sector_sentence(sector: &CanarySectorRow, row: &CanaryRow) -> String {
    let metric = row.canary.metric;
    let state = match (sector.verdict, sector.so_far) {
        (SectorVerdict::Within, _) => "within the bound".to_owned(),
        (SectorVerdict::Outside, _) => "outside the bound".to_owned(),
        (SectorVerdict::TooFewSamples, _) => "too few samples".to_owned(),
        (SectorVerdict::Pending, Some(so_far)) => format!("{} so far", measured(metric, so_far)),
        (SectorVerdict::Pending, None) => "no majority has reported".to_owned(),
    };

    let reports = sector
        .reports
        .iter()
        .filter_map(|CanaryReportRow { voter, measurement }| {
            Some(format!(
                "; node {voter} reported {}",
                measured(metric, (*measurement)?)
            ))
        });
    format!(
        "sector {}: {state}{}",
        sector.sector,
        reports.collect::<String>()
    )
}

fn measured(metric: Metric, Measurement { value, samples }: Measurement) -> String {
    match metric.min_samples() {
        needed if samples < needed => format!("{samples} of {needed} samples"),
        _ => format!("{} in {samples} samples", metric.format_value(value)),
    }
}
