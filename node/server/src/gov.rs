//! Governance routes: proposals, parameters, validators and roles.

mod metrics;
mod pages;
mod proposals;
mod ranking;

use axum::Json;
use axum::extract::State;
use mesh30k_api::parameters::{ConstitutionAnswer, ParameterRow};
use mesh30k_api::roles::RoleHolderRow;
use mesh30k_api::routes;
use mesh30k_api::validators::ValidatorsAnswer;
use mesh30k_api::views::governance;
use mesh30k_ledger::operators::Operators;
use mesh30k_ledger::query;

pub(super) use self::metrics::update_metrics;
pub(super) use self::proposals::{detail, unsettled};
pub(super) use self::ranking::RankingCache;
use super::routes::Routes;
use super::state::ApiState;
use crate::http::problem::ApiError;
use crate::ledger::{safety, view};

pub(super) fn routes() -> Routes {
    Routes::new()
        .route(routes::PROPOSALS, proposals::list)
        .route(routes::SIMULATE_PROPOSAL, proposals::simulate)
        .route(routes::PROPOSAL, proposals::show)
        .route(routes::PROPOSAL_VOTES, proposals::votes)
        .route(routes::DELEGATIONS, proposals::delegations)
        .route(routes::PARAMETERS, parameters)
        .route(routes::CONSTITUTION, constitution)
        .route(routes::FREEZES, safety::freezes)
        .route(routes::FREEZE_ORDERS, safety::orders)
        .route(routes::SIGN_FREEZE_ORDER, safety::sign_order)
        .route(routes::POLICY, safety::policy)
        .route(routes::ROLES, roles)
        .route(routes::OPERATORS, operators)
        .route(routes::VALIDATORS, validators)
}

async fn parameters(State(state): State<ApiState>) -> Result<Json<Vec<ParameterRow>>, ApiError> {
    view(&state, governance::parameters).map(Json)
}

async fn constitution(State(state): State<ApiState>) -> Result<Json<ConstitutionAnswer>, ApiError> {
    view(&state, governance::constitution).map(Json)
}

async fn operators(State(state): State<ApiState>) -> Result<Json<Operators>, ApiError> {
    view(&state, query::operators).map(Json)
}

async fn validators(State(state): State<ApiState>) -> Result<Json<ValidatorsAnswer>, ApiError> {
    let mut answer = view(&state, governance::validators)?;
    let roster = state.ledger().reader().roster();
    for row in &mut answer.validators {
        row.missed_blocks = state.ledger().health().missed_blocks(row.node);
        if let Some(node) = roster.nodes.get(&row.node) {
            let addresses = node.record.addresses.iter();
            row.addresses = addresses
                .map(|address| format!("{address}/p2p/{}", node.peer))
                .collect();
        }
    }
    Ok(Json(answer))
}

async fn roles(State(state): State<ApiState>) -> Result<Json<Vec<RoleHolderRow>>, ApiError> {
    view(&state, governance::roles).map(Json)
}
