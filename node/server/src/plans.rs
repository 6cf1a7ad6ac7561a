//! Plan routes, as described in [`mesh30k_plans_core::api`].

pub(crate) mod runs;

use axum::Extension;
use axum::Json;
use axum::extract::State;
use mesh30k_api::routes;
use mesh30k_plans::PlanError;
use mesh30k_plans_core::api::{
    ApproveRequest, CheckAnswer, PlanDetail, PlanRequest, PlanRow, StartAnswer, StartRequest,
};
use mesh30k_plans_core::catalog::Catalog;
use mesh30k_tasks::gate;
use mesh30k_types::caller::Caller;

use super::routes::Routes;
use super::state::ApiState;
use crate::http::extract::{Body, Segment};
use crate::http::problem::ApiError;

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route(routes::PLAN_CATALOG, catalog)
        .route(routes::CHECK_PLAN, check)
        .route(routes::STORE_PLAN, submit)
        .route(routes::PLANS, list)
        .route(routes::PLAN, show)
        .route(routes::APPROVE_PLAN, approve)
        .route(routes::REVOKE_PLAN, revoke)
        .route(routes::RUN_PLAN, run)
}

async fn catalog(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
) -> Answer<Catalog> {
    Ok(Json(state.member()?.plans.catalog(caller).await?))
}

async fn check(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Body(request): Body<PlanRequest>,
) -> Answer<CheckAnswer> {
    Ok(Json(state.member()?.plans.check(request, caller).await?))
}

async fn submit(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Body(request): Body<PlanRequest>,
) -> Answer<PlanDetail> {
    Ok(Json(state.member()?.plans.submit(request, caller).await?))
}

async fn list(State(state): State<ApiState>) -> Answer<Vec<PlanRow>> {
    Ok(Json(state.member()?.plans.list().await))
}

async fn show(State(state): State<ApiState>, Segment(id): Segment<String>) -> Answer<PlanDetail> {
    Ok(Json(state.member()?.plans.detail(id).await?))
}

async fn approve(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
    Body(request): Body<ApproveRequest>,
) -> Answer<PlanRow> {
    Ok(Json(
        state.member()?.plans.approve(id, request, caller).await?,
    ))
}

/// Revokes a plan. This holds the lock on approvals, so it must not wait at the gate.
async fn revoke(State(state): State<ApiState>, Segment(id): Segment<String>) -> Answer<PlanRow> {
    Ok(Json(gate::exempt(state.member()?.plans.revoke(id)).await?))
}

/// Starts a run. This holds one of the owner's slots and the lock on approvals, so it must not wait
/// at the gate.
async fn run(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
    Body(request): Body<StartRequest>,
) -> Answer<StartAnswer> {
    Ok(Json(
        gate::exempt(state.member()?.plans.start(id, request, caller)).await?,
    ))
}

impl From<PlanError> for ApiError {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::Invalid(detail) => Self::bad_request(detail),
            PlanError::NotFound(detail) => Self::not_found(detail),
            // Do not use the problem type `forbidden`, which is reserved for host and origin
            // checks.
            PlanError::Forbidden(detail) => Self::refused(detail),
            PlanError::Conflict(detail) => Self::conflict(detail),
            PlanError::Unavailable(detail) => Self::unavailable(detail),
        }
    }
}
