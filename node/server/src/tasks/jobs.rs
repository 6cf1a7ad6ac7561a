//! Owner routes to list and stop the jobs on this machine, and to drain it.

use axum::Json;
use axum::extract::State;
use mesh30k_api::jobs::{JobList, StopJobs, StoppedJobs};
use mesh30k_api::routes;

use crate::http::extract::Body;
use crate::http::problem::ApiError;
use crate::routes::Routes;
use crate::state::ApiState;

type Answer<T> = Result<Json<T>, ApiError>;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::JOBS, list)
        .route(routes::STOP_JOBS, stop)
        .route(routes::DRAIN_JOBS, drain)
        .route(routes::RESUME_JOBS, resume)
}

async fn list(State(state): State<ApiState>) -> Answer<JobList> {
    Ok(Json(state.member()?.tasks.machine().jobs()))
}

async fn stop(State(state): State<ApiState>, Body(request): Body<StopJobs>) -> Answer<StoppedJobs> {
    Ok(Json(state.member()?.tasks.machine().stop(&request.ids)))
}

async fn drain(State(state): State<ApiState>) -> Answer<JobList> {
    set_draining(&state, true).await
}

async fn resume(State(state): State<ApiState>) -> Answer<JobList> {
    set_draining(&state, false).await
}

async fn set_draining(state: &ApiState, is_draining: bool) -> Answer<JobList> {
    let machine = state.member()?.tasks.machine();
    machine
        .set_draining(is_draining)
        .await
        .map_err(|error| ApiError::internal(&error))?;
    Ok(Json(machine.jobs()))
}
