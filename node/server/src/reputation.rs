//! Routes for contributions and for an account's reputation, roles and content.

use axum::Json;
use axum::extract::State;
use mesh30k_api::accounts::{AccountRoleRow, OwnedContentRow, ReputationAnswer};
use mesh30k_api::contributions::{ContributionRow, ContributionsAnswer, EmissionRow};
use mesh30k_ledger::features::emission::{Contribution, ContributionRecord};
use mesh30k_ledger::features::governance::ElectedRole;
use mesh30k_ledger::parameters::Parameter;
use mesh30k_ledger::query;
use mesh30k_ledger::state::{StateError, StateRead};
use mesh30k_ledger::types::{AccountId, Hash, Uftns, period_of};
use schemars::JsonSchema;
use serde::Deserialize;

use super::extract::{Params, Segment};
use super::ledger::blocking;
use super::problem::ApiError;
use super::state::ApiState;
use super::trade::{confidence_ppm, reputation};

/// Maximum number of rows per list.
const ROWS_MAX: usize = 500;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AccountFilter {
    /// Restricts the list to this account's contributions.
    account: Option<AccountId>,
}

/// Lists contributions, sorted by evidence hash, with today's reward budget for each kind of contribution.
pub(super) async fn contributions(
    State(state): State<ApiState>,
    Params(whose): Params<AccountFilter>,
) -> Result<Json<ContributionsAnswer>, ApiError> {
    let ledger = state.ledger().clone();
    let answer = blocking(move || {
        ledger.read(|state| {
            let time = query::tip(state)?.time;
            let found = query::contributions(state, whose.account.as_ref(), ROWS_MAX)?;
            Ok::<_, StateError>(ContributionsAnswer {
                time,
                needed: query::parameter(state, Parameter::CreditReviewers)?,
                shares: shares(state)?,
                contributions: found.rows.into_iter().map(row).collect(),
                is_truncated: found.is_truncated,
            })
        })
    });
    Ok(Json(answer.await?.map_err(|error| ApiError::internal(&error))?))
}

fn row((evidence, record): (Hash, ContributionRecord)) -> ContributionRow {
    ContributionRow { evidence, record }
}

fn shares(state: &dyn StateRead) -> Result<Vec<EmissionRow>, StateError> {
    let whole = Uftns(query::parameter(state, Parameter::EmissionPerPeriod)?);
    let paid = query::emission(state)?.paid_in(period_of(query::tip(state)?.time));
    let row = |(kind, paid): (Contribution, Uftns)| EmissionRow { kind, share: kind.share_of(whole), paid };
    Ok(paid.into_iter().map(row).collect())
}

pub(super) async fn contribution(
    State(state): State<ApiState>,
    Segment(evidence): Segment<Hash>,
) -> Result<Json<ContributionRow>, ApiError> {
    let record = state.ledger().read(|state| query::contribution(state, &evidence));
    let record = record.map_err(|error| ApiError::internal(&error))?;
    let missing = || ApiError::not_found(format!("no contribution was claimed with evidence {evidence}"));
    Ok(Json(row((evidence, record.ok_or_else(missing)?))))
}

/// Returns an account's reputation, roles, content and contributions. An account with no activity has the initial
/// reputation.
pub(super) async fn account_reputation(
    State(state): State<ApiState>,
    Segment(account): Segment<AccountId>,
) -> Result<Json<ReputationAnswer>, ApiError> {
    let ledger = state.ledger().clone();
    let answer = blocking(move || ledger.read(|state| reputation_of(state, account))).await?;
    Ok(Json(answer.map_err(|error| ApiError::internal(&error))?))
}

fn reputation_of(state: &dyn StateRead, account: AccountId) -> Result<ReputationAnswer, StateError> {
    let time = query::tip(state)?.time;
    let contributions = query::contributions(state, Some(&account), ROWS_MAX)?;
    let owned = query::contents_of(state, &account, ROWS_MAX)?;
    let highest = query::parameter(state, Parameter::ImpactBonusPpm)?;
    let contents = owned.rows.into_iter().map(|(content, record)| {
        let impact = record.impact.at(period_of(time));
        let share = record.owners.iter().find(|share| share.owner == account);
        OwnedContentRow {
            content,
            share_ppm: share.map_or(0, |share| share.ppm),
            impact: impact.score(),
            impact_by_kind: impact,
            bonus_ppm: impact.share_of(highest),
            record,
        }
    });
    let contents = contents.collect();
    let mut roles = Vec::new();
    for role in [ElectedRole::Oracle, ElectedRole::Reviewer, ElectedRole::Guardian] {
        let term = query::role(state, role, &account)?;
        roles.extend(term.filter(|term| term.is_running(time)).map(|term| AccountRoleRow { role, term }));
    }
    Ok(ReputationAnswer {
        account,
        time,
        reputation: reputation(state, &account)?,
        changed: query::reputation(state, &account)?,
        confidence_ppm: confidence_ppm(state, &account)?,
        calibrated: query::calibration(state, &account)?,
        pay: query::own_pay(state, &account)?,
        roles,
        contents,
        contributions: contributions.rows.into_iter().map(row).collect(),
        is_truncated: contributions.is_truncated || owned.is_truncated,
    })
}
