//! `/v1/served-models`: the model files that this node serves. A `name` in a path is that of the
//! model's agent.

use axum::Json;
use axum::extract::State;
use mesh30k_api::agents::LogRow;
use mesh30k_api::models::{ServedModelRow, UnloadAnswer};
use mesh30k_api::routes;
use mesh30k_api::work::Accepted;
use mesh30k_types::agent_name::AgentName;
use mesh30k_types::failure::{Failure, FailureCode};

use crate::http::extract::Segment;
use crate::http::problem::ApiError;
use crate::routes::Routes;
use crate::state::ApiState;

type Answer<T> = Result<Json<T>, ApiError>;

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route(routes::RELOAD_MODELS, reload)
        .route(routes::FETCH_MODEL, fetch)
        .route(routes::MODEL_LOG, log)
        .route(routes::UNLOAD_MODEL, unload)
}

async fn reload(State(state): State<ApiState>) -> Answer<Vec<ServedModelRow>> {
    Ok(Json(
        state.member()?.serving.reload().await.map_err(refusal)?,
    ))
}

async fn fetch(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
) -> Answer<Accepted> {
    state.member()?.serving.fetch(name).await.map_err(refusal)?;
    Ok(Json(Accepted {}))
}

async fn log(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
) -> Answer<Vec<LogRow>> {
    Ok(Json(state.member()?.serving.log(name).map_err(refusal)?))
}

async fn unload(
    State(state): State<ApiState>,
    Segment(name): Segment<AgentName>,
) -> Answer<UnloadAnswer> {
    Ok(Json(UnloadAnswer {
        is_unloaded: state
            .member()?
            .serving
            .unload(name)
            .await
            .map_err(refusal)?,
    }))
}

fn refusal(failure: Failure) -> ApiError {
    match failure.code {
        FailureCode::NotFound => ApiError::not_found(failure.to_string()),
        code => ApiError::refused(failure.to_string()).with_code(code),
    }
}
