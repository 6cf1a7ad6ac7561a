//! Routes that list or cancel many tasks.

use axum::Extension;
use axum::Json;
use axum::extract::State;
use mesh30k_api::tasks::{
    CancelAnswer, CancelRequest, ListParams, TASKS_PAGE_MAX, TaskFilter, TaskPage,
};
use mesh30k_types::caller::Caller;

use super::{Answer, detached, history};
use crate::http::extract::{Body, Params};
use crate::state::ApiState;

/// Maximum size of a request to cancel. It holds 30,000 full ids.
const CANCEL_BYTES_MAX: usize = 2 << 20;

pub(super) async fn list(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Params(params): Params<ListParams>,
) -> Answer<TaskPage> {
    let filter = TaskFilter {
        state: params.state,
        name: params.name,
        named: params.named,
        token: params.token,
        own: params.own,
    };
    let limit = params.limit.unwrap_or(TASKS_PAGE_MAX).min(TASKS_PAGE_MAX);
    Ok(Json(
        history(&state, caller)?
            .page(filter, params.before, limit)
            .await?,
    ))
}

pub(super) async fn cancel(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Body(request): Body<CancelRequest, CANCEL_BYTES_MAX>,
) -> Answer<CancelAnswer> {
    let cancelled = detached(history(&state, caller)?.cancel(request)).await??;
    Ok(Json(CancelAnswer { cancelled }))
}
