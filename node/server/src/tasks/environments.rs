//! The route that resolves the environment of a native job.

use axum::Extension;
use axum::Json;
use axum::extract::State;
use mesh30k_api::environments::{Environment, EnvironmentRequest};
use mesh30k_api::routes;
use mesh30k_types::caller::Caller;
use mesh30k_types::failure::{Failure, FailureCode};
use mesh30k_types::native::ENVIRONMENT_BYTES_MAX;

use crate::http::extract::Body;
use crate::http::problem::ApiError;
use crate::routes::Routes;
use crate::state::ApiState;

/// Maximum size of a request. It is twice the limit of an environment, to allow for JSON escapes.
const REQUEST_BYTES_MAX: usize = 2 * ENVIRONMENT_BYTES_MAX as usize;

pub(crate) fn routes() -> Routes {
    Routes::new().route(routes::RESOLVE_ENVIRONMENT, resolve)
}

async fn resolve(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Body(request): Body<EnvironmentRequest, REQUEST_BYTES_MAX>,
) -> Result<Json<Environment>, ApiError> {
    let EnvironmentRequest { kind, text, python } = request;
    let resolved = state
        .member()?
        .tasks
        .resolve_environment(caller, kind, &text, python.as_deref())
        .await;
    resolved.map(Json).map_err(problem)
}

fn problem(Failure { code, detail, .. }: Failure) -> ApiError {
    let problem = match code {
        FailureCode::Invalid => ApiError::bad_request(detail),
        FailureCode::Declined => ApiError::conflict(detail),
        _ => ApiError::unavailable(detail),
    };
    problem.with_code(code)
}
