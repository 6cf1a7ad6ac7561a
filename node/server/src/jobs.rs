//! Owner routes to list and stop the jobs on this machine, and to drain it.

use axum::Json;
use axum::extract::State;
use mesh30k_api::jobs::{JobList, StopJobs, StoppedJobs};

use super::extract::Body;
use super::problem::ApiError;
use super::routes::Routes;
use super::state::ApiState;

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) fn routes() -> Routes {
    Routes::new()
        .get(
            "/v1/jobs",
            list,
            "List the jobs that run or wait on this machine",
        )
        .post(
            "/v1/jobs/stop",
            stop,
            "Stop jobs on this machine, so that they run again elsewhere",
        )
        .post(
            "/v1/jobs/drain",
            drain,
            "Let running jobs finish, and take no new ones",
        )
        .post(
            "/v1/jobs/resume",
            resume,
            "Take jobs again, including those that were stopped",
        )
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
