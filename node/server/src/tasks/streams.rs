//! The streams of a running native part: its stdin from the client, and its live output.

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use futures::StreamExt as _;
use mesh30k_api::tasks::{LiveParams, PartPath, TaskStatus};
use mesh30k_ledger::codec::encode;
use mesh30k_types::caller::Caller;
use tokio::sync::Semaphore;

use super::{Answer, detached, find, history};
use crate::http::extract::{Params, Segment, Segments};
use crate::http::problem::ApiError;
use crate::http::shares::FromDisk;
use crate::state::ApiState;

/// Maximum number of clients that follow live output. Each may hold a tunnel, so this is well below
/// the budget between two members. Further clients get status 503, and can poll the log.
const FOLLOWERS_MAX: usize = 128;
static FOLLOWERS: Semaphore = Semaphore::const_new(FOLLOWERS_MAX);

pub(super) async fn live(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segments(PartPath { id, part }): Segments<PartPath>,
    Params(LiveParams { stdout, stderr }): Params<LiveParams>,
) -> Result<Response, ApiError> {
    let task = find(&state, caller, &id)?;
    if !task.is_native() {
        return Err(ApiError::conflict("only a native job has live output"));
    }
    let permit = FOLLOWERS.try_acquire().map_err(|_| {
        ApiError::unavailable(format!(
            "the node is already sending its limit of {FOLLOWERS_MAX} live outputs; poll the log"
        ))
    })?;

    let tunnels = state.member()?.tasks.tunnels();
    let frames = tunnels.follow(task, part, [stdout, stderr]);
    let chunks = frames.flat_map(futures::stream::iter).map(move |frame| {
        let _held = &permit;
        Ok::<_, Infallible>(encode(&frame))
    });
    let headers = [(header::CONTENT_TYPE, "application/octet-stream")];
    Ok((headers, Extension(FromDisk), Body::from_stream(chunks)).into_response())
}

/// Only the proper end of the body ends the job's input. If the connection closes earlier, hyper
/// reports an error.
pub(super) async fn stdin(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
    body: Body,
) -> Answer<TaskStatus> {
    let task = find(&state, caller, &id)?;
    if !caller.may_enter_jobs_of(task.submitter()) {
        return Err(ApiError::refused(
            "only the person who submitted a task can send its stdin",
        ));
    }

    let receiver = task.clone();
    detached(async move { Box::pin(receiver.receive_stdin(body.into_data_stream())).await })
        .await??;
    Ok(Json(history(&state, caller)?.status_of_task(&task)))
}
