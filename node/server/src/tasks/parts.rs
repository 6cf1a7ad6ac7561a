//! Routes for the parts of a task. Every response is bounded, however many parts the task has.

use aide::UseApi;
use axum::Extension;
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use mesh30k_api::calls::Content;
use mesh30k_api::tasks::{
    AcknowledgeRequest, EndedParams, FileParams, FilesParams, LogChunk, LogParams, OutputParams,
    PARTS_PAGE_MAX, PartFileChunk, PartFiles, PartPath, PartRow, PartTails, PartUsage,
    PartsOverview, PartsParams, RESULTS_PAGE_MAX, RangeParams, StoppedLogs, StoppedParams,
    TaskStatus,
};
use mesh30k_api::wait::Wait;
use mesh30k_ledger::types::Hash;
use mesh30k_tasks::{Task, TaskError, gate};
use mesh30k_types::caller::Caller;
use mesh30k_types::live_files::{FileAnswer, FileQuery};
use tokio::time::timeout;

use super::json_array::json_array;
use super::{Answer, OutputResponse, find, history};
use crate::http::extract::{Body, Params, Segment, Segments};
use crate::http::problem::ApiError;
use crate::state::ApiState;

pub(super) async fn list(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
    Params(PartsParams {
        from,
        limit,
        status,
    }): Params<PartsParams>,
) -> Result<UseApi<Response, Json<Vec<PartRow>>>, ApiError> {
    let limit = limit.unwrap_or(PARTS_PAGE_MAX).min(PARTS_PAGE_MAX);
    let rows = history(&state, caller)?
        .parts(&id, from, status)?
        .take(limit);
    Ok(json_array(rows).into())
}

pub(super) async fn ended(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
    Params(EndedParams {
        after,
        wait_ms,
        inline,
    }): Params<EndedParams>,
) -> Answer<Vec<PartRow>> {
    let task = find(&state, caller, &id)?;
    let wait = Wait { wait_ms }.duration();
    if timeout(wait, task.ended_parts(after, 1)).await.is_err() {
        return Ok(Json(Vec::new()));
    }
    gate::enter().await;
    let rows = timeout(wait, task.ended_parts(after, RESULTS_PAGE_MAX))
        .await
        .unwrap_or_default();
    Ok(Json(if inline {
        task.with_archives(rows).await
    } else {
        rows
    }))
}

pub(super) async fn running(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
) -> Answer<Vec<PartRow>> {
    gate::enter().await;
    Ok(Json(
        find(&state, caller, &id)?.running_parts(RESULTS_PAGE_MAX),
    ))
}

pub(super) async fn overview(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
) -> Answer<PartsOverview> {
    Ok(Json(find(&state, caller, &id)?.overview().await))
}

pub(super) async fn usage(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
) -> Answer<Vec<PartUsage>> {
    Ok(Json(find(&state, caller, &id)?.usage().await))
}

pub(super) async fn tails(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segments(PartPath { id, part }): Segments<PartPath>,
) -> Answer<PartTails> {
    Ok(Json(find(&state, caller, &id)?.tails(part).await?))
}

pub(super) async fn output(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segments(PartPath { id, part }): Segments<PartPath>,
    Params(OutputParams {
        wait_ms,
        keep,
        offset,
        hash,
    }): Params<OutputParams>,
) -> Result<OutputResponse, ApiError> {
    let task = find(&state, caller, &id)?;
    let keep = keep || !may_mark_read(caller, &task);
    let output = async {
        if keep {
            task.peek_output(part).await
        } else {
            task.output(part).await
        }
    };
    let Ok(lease) = timeout(Wait { wait_ms }.duration(), output).await else {
        return Ok(OutputResponse::Pending);
    };
    let lease = lease?;
    if hash.is_some_and(|hash| hash != lease.blob().hash) {
        return Err(ApiError::conflict(format!(
            "part {part} has run again, and has another result now"
        )));
    }
    OutputResponse::open(lease, offset).await
}

pub(super) async fn output_hash(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segments(PartPath { id, part }): Segments<PartPath>,
    Params(RangeParams { offset, bytes }): Params<RangeParams>,
) -> Answer<Hash> {
    let task = find(&state, caller, &id)?;
    Ok(Json(task.hash_output(part, offset, bytes).await?))
}

pub(super) async fn log(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segments(PartPath { id, part }): Segments<PartPath>,
    Params(LogParams { stream, offset }): Params<LogParams>,
) -> Answer<LogChunk> {
    Ok(Json(
        find(&state, caller, &id)?.log(part, stream, offset).await?,
    ))
}

pub(super) async fn files(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segments(PartPath { id, part }): Segments<PartPath>,
    Params(FilesParams { path, source }): Params<FilesParams>,
) -> Answer<PartFiles> {
    match find(&state, caller, &id)?
        .query_files(part, source, FileQuery::List { below: path })
        .await?
    {
        (source, FileAnswer::List(list)) => Ok(Json(PartFiles { source, list })),
        (_, FileAnswer::Read(_)) => Err(wrong_answer()),
    }
}

pub(super) async fn file(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segments(PartPath { id, part }): Segments<PartPath>,
    Params(FileParams {
        path,
        source,
        offset,
    }): Params<FileParams>,
) -> Answer<PartFileChunk> {
    let (_, answer) = find(&state, caller, &id)?
        .query_files(part, source, FileQuery::Read { path, offset })
        .await?;
    let FileAnswer::Read(chunk) = answer else {
        return Err(wrong_answer());
    };
    let version = chunk.version.to_string();
    Ok(Json(PartFileChunk {
        data: Content::new(chunk.bytes),
        file_bytes: chunk.file_bytes,
        version,
    }))
}

fn wrong_answer() -> ApiError {
    TaskError::Unavailable("the host has answered another query".to_owned()).into()
}

pub(super) async fn stopped_logs(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
    Params(StoppedParams { part }): Params<StoppedParams>,
) -> Answer<StoppedLogs> {
    Ok(Json(find(&state, caller, &id)?.stopped_logs(part).await))
}

pub(super) async fn acknowledge(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(id): Segment<String>,
    Body(request): Body<AcknowledgeRequest>,
) -> Answer<TaskStatus> {
    let task = find(&state, caller, &id)?;
    if may_mark_read(caller, &task) {
        for part in request.parts {
            task.acknowledge(part);
        }
    }
    Ok(Json(history(&state, caller)?.status_of_task(&task)))
}

/// Returns whether the caller may mark the task's outputs as read, which lets the node release
/// them. The owner may not do so for another person, who still needs them. The owner may for apps
/// and revoked tokens, whose outputs would otherwise never be released.
fn may_mark_read(caller: Caller, task: &Task) -> bool {
    caller.is_same_person(task.submitter()) || !task.has_valid_submitter()
}
