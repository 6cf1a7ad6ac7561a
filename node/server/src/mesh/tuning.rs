//! Routes for canaries, and for the parameter changes that the node suggests.

use axum::extract::State;
use axum::{Extension, Json};
use futures::future::join_all;
use mesh30k_api::routes;
use mesh30k_api::tuning::{
    CanaryReportRow, CanaryRow, CanarySectorRow, DayRow, Draft, RegressionRow, Suggestions,
    WatchedMetric,
};
use mesh30k_ledger::features::governance::canary::{CanaryRecord, Metric, SectorReports};
use mesh30k_ledger::features::governance::{ParameterChange, ProposalStatus};
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{ProposalId, SectorId};
use mesh30k_membership_core::tuning::{DAYS_NEEDED, DailyCounts, Regression, Suggestion, measure};
use mesh30k_types::time::TimeUs;

use crate::gateway::ViaGateway;
use crate::http::extract::Segment;
use crate::http::problem::ApiError;
use crate::routes::Routes;
use crate::state::ApiState;

/// Number of unsettled proposals that are searched for one that equals the draft.
const PROPOSALS_SEARCHED: usize = 200;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::CANARIES, canaries)
        .route(routes::CANARY, canary)
        .route(routes::SUGGESTIONS, suggestions)
}

async fn canaries(State(state): State<ApiState>) -> Result<Json<Vec<CanaryRow>>, ApiError> {
    let running = state
        .ledger()
        .reader()
        .read(query::running_canaries)
        .map_err(|error| ApiError::internal(&error))?;
    Ok(Json(
        running
            .into_iter()
            .map(|record| canary_row(record, ProposalStatus::Canary))
            .collect(),
    ))
}

async fn canary(
    State(state): State<ApiState>,
    via_gateway: Option<Extension<ViaGateway>>,
    Segment(id): Segment<ProposalId>,
) -> Result<Json<CanaryRow>, ApiError> {
    let found = state.ledger().reader().read(|ledger| {
        Ok::<_, StateError>(query::canary(ledger, id)?.zip(query::proposal(ledger, id)?))
    });
    let (record, proposal) = found
        .map_err(|error| ApiError::internal(&error))?
        .ok_or_else(|| {
            ApiError::not_found(format!(
                "proposal {id} has not started a canary; see `mesh30k gov show {id}`"
            ))
        })?;

    let mut row = canary_row(record, proposal.status);
    // A stranger must not make this node query the voters of every sector.
    if let (ProposalStatus::Canary, Ok(member), None) = (row.status, state.member(), via_gateway) {
        let metric = row.canary.metric;
        join_all(row.sectors.iter_mut().map(|sector| async move {
            let voters = sector.reports.iter().map(|report| report.voter).collect();
            let (counts, _) = member
                .mesh
                .sectors()
                .slis()
                .canary_counts(id, sector.sector, &voters)
                .await;
            sector.so_far = Some(measure(metric, &counts));
        }))
        .await;
    }
    Ok(Json(row))
}

fn canary_row(record: CanaryRecord, status: ProposalStatus) -> CanaryRow {
    let sector_row = |(sector, reports): (&SectorId, &SectorReports)| CanarySectorRow {
        sector: *sector,
        verdict: reports.verdict(&record.canary),
        value: reports.value(record.canary.metric),
        so_far: None,
        reports: reports
            .0
            .iter()
            .map(|(&voter, &measurement)| CanaryReportRow { voter, measurement })
            .collect(),
    };
    CanaryRow {
        proposal: record.proposal.0,
        status,
        started_at: record.started_at,
        ends_at: record.ends_at(),
        deadline: record.deadline(),
        sectors: record.reports.iter().map(sector_row).collect(),
        canary: record.canary,
    }
}

async fn suggestions(State(state): State<ApiState>) -> Result<Json<Suggestions>, ApiError> {
    let mesh = &state.member()?.mesh;
    let daily = mesh.sectors().slis().store().daily();
    let now = mesh.now();
    let mesh_sectors = mesh.roster().sectors.len();
    let draft = state.ledger().reader().read(|ledger| {
        let suggestion = daily.suggest(now, &query::parameters(ledger)?, mesh_sectors);
        suggestion
            .map(|suggestion| draft(ledger, &daily, suggestion))
            .transpose()
    });

    Ok(Json(Suggestions {
        sectors: daily.sectors.iter().copied().collect(),
        days_needed: DAYS_NEEDED,
        metrics: Metric::ALL
            .map(|metric| watched(&daily, metric, now))
            .into(),
        draft: draft.map_err(|error| ApiError::internal(&error))?,
    }))
}

fn watched(daily: &DailyCounts, metric: Metric, now: TimeUs) -> WatchedMetric {
    let days = daily.values(metric, now).into_iter();
    let row = |Regression {
                   baseline,
                   recent,
                   recent_days,
                   z_score,
                   ..
               }| RegressionRow {
        baseline,
        recent,
        recent_days,
        z_score,
    };
    WatchedMetric {
        metric,
        days: days
            .map(|(start, measurement)| DayRow {
                start: start.to_ms(),
                measurement,
            })
            .collect(),
        regression: daily.regression(metric, now).map(row),
    }
}

fn draft(
    ledger: &dyn StateRead,
    daily: &DailyCounts,
    suggestion: Suggestion,
) -> Result<Draft, StateError> {
    let Suggestion {
        regression,
        change: ParameterChange { parameter, value },
        kind,
    } = suggestion;
    let Regression {
        metric,
        baseline,
        baseline_days,
        recent,
        recent_days,
        z_score,
    } = regression;

    let verb = if value > query::parameter(ledger, parameter)? {
        "Raise"
    } else {
        "Lower"
    };
    let sectors = daily
        .sectors
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(", ");
    let noun = if daily.sectors.len() == 1 {
        "sector"
    } else {
        "sectors"
    };
    let [baseline, recent] = [baseline, recent].map(|value| metric.format_value(value));

    let tries_parameter = |record: &CanaryRecord| {
        record
            .canary
            .changes
            .iter()
            .any(|change| change.parameter == parameter)
    };
    let on_trial = query::running_canaries(ledger)?
        .into_iter()
        .find(tries_parameter)
        .map(|record| record.proposal);
    let unsettled = query::unsettled_proposals(ledger, None, PROPOSALS_SEARCHED)?;
    let identical = unsettled
        .iter()
        .find(|proposal| proposal.kind == kind)
        .map(|proposal| proposal.id);

    Ok(Draft {
        metric,
        title: format!(
            "{verb} {parameter} to {} to restore {metric}",
            parameter.format_value(value)
        ),
        description: format!(
            "In {noun} {sectors}, {metric} was {recent} over the last {recent_days} days, and \
             {baseline} over the {baseline_days} days before (medians of daily values, z = \
             {z_score:.1})."
        ),
        kind,
        proposed_as: on_trial.or(identical).map(|id| id.0),
    })
}
