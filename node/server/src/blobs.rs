//! Routes to store, read, pin and remove blobs. Content is streamed and is limited only by the
//! store.
//!
//! A token with job rights may upload files and look up its own. All other routes are for the
//! owner.

use aide::generate::GenContext;
use aide::openapi::{self, MediaType, Operation, RequestBody};
use aide::{OperationInput, OperationOutput};
use axum::body::BodyDataStream;
use axum::extract::{FromRequest, Request, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use futures::StreamExt as _;
use mesh30k_api::blobs::{
    BATCH_BLOBS_MAX, BATCH_BODY_BYTES_MAX, BlobBatch, BlobEviction, BlobFetch, BlobList, BlobPin,
    BlobQuery, BlobRefs, BlobRow, ContentQuery, EvictedBlobs, FetchProgress, NodeBlobs,
};
use mesh30k_api::calls::Content as JsonContent;
use mesh30k_api::routes;
use mesh30k_blobs::{BlobError, BlobInfo, BlobLease, Blobs, ForeignUsage, PinSettings};
use mesh30k_ledger::types::Hash;
use mesh30k_tasks::UploadError;
use mesh30k_types::blob::BlobRef;
use mesh30k_types::caller::{Caller, Payer};

use super::ledger::blocking;
use super::routes::{Answers, Routes};
use super::state::ApiState;
use crate::http::extract::{Body, Params, Segment};
use crate::http::problem::ApiError;
use crate::http::shares::FromDisk;

const OCTET_STREAM: &str = "application/octet-stream";
/// Maximum number of unpinned blobs in a list.
const UNPINNED_MAX: usize = 1_000;
/// After a failed upload, the node discards up to this much of the rest. Most clients read the
/// error only after they have sent the whole body.
const DISCARDED_BYTES_MAX: usize = 1 << 30;

type Answer<T> = Result<Json<T>, ApiError>;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route(routes::BLOBS, list)
        .route(routes::UPLOAD_BLOB, upload)
        .route(routes::UPLOAD_BLOB_BATCH, upload_batch)
        .route(routes::PREPARE_UPLOAD, prepare)
        .route(routes::EVICT_BLOBS, evict)
        .route(routes::BLOB, show)
        .route(routes::BLOB_CONTENT, content)
        .route(routes::FETCH_PROGRESS, progress)
        .route(routes::FETCH_BLOB, fetch)
        .route(routes::PIN_BLOB, pin)
        .route(routes::UNPIN_BLOB, unpin)
        .route(routes::REMOVE_BLOB, remove)
}

fn blobs(state: &ApiState) -> Result<Blobs, ApiError> {
    Ok(state.member()?.blobs.clone())
}

async fn list(State(state): State<ApiState>, Params(query): Params<BlobQuery>) -> Answer<BlobList> {
    let blobs = blobs(&state)?;
    let (used_bytes, quota_bytes) = blobs.usage();
    let other_nodes = if query.all {
        other_nodes(blobs.clone()).await?
    } else {
        Vec::new()
    };
    let unpinned_max = if query.all { UNPINNED_MAX } else { 0 };
    let (infos, disk) =
        blocking(move || blobs.disk().map(|disk| (blobs.list(unpinned_max), disk))).await??;

    Ok(Json(BlobList {
        blobs: infos.into_iter().map(row).collect(),
        other_nodes,
        used_bytes,
        quota_bytes,
        disk_free_bytes: disk.free_bytes,
        disk_total_bytes: disk.total_bytes,
    }))
}

async fn other_nodes(blobs: Blobs) -> Result<Vec<NodeBlobs>, ApiError> {
    let usage = blocking(move || blobs.foreign_usage()).await?;
    let row = |(
        node,
        ForeignUsage {
            cached_bytes,
            in_use_bytes,
        },
    )| NodeBlobs {
        node,
        cached_bytes,
        in_use_bytes,
    };
    Ok(usage.into_iter().map(row).collect())
}

async fn evict(
    State(state): State<ApiState>,
    Body(request): Body<BlobEviction>,
) -> Answer<EvictedBlobs> {
    if request.node == state.member()?.mesh.me() {
        return Err(ApiError::bad_request(
            "that is this node; remove its own blobs by their hashes".to_owned(),
        ));
    }
    let blobs = blobs(&state)?;
    state
        .member()?
        .tasks
        .machine()
        .remove_projects_of(request.node);
    let before = blocking(move || blobs.remove_foreign(request.node)).await?;
    Ok(Json(EvictedBlobs {
        freed_bytes: before.cached_bytes,
        in_use_bytes: before.in_use_bytes,
    }))
}

async fn upload(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Upload(mut body): Upload,
) -> Answer<BlobRef> {
    let uploads = state.member()?.tasks.uploads();
    let mut discarded = 0;
    let result = uploads.upload(caller, &mut body).await;
    while result.is_err()
        && discarded < DISCARDED_BYTES_MAX
        && let Some(Ok(bytes)) = body.next().await
    {
        discarded += bytes.len();
    }
    result
        .map(Json)
        .map_err(|error| upload_error(&state, error))
}

async fn upload_batch(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Body(batch): Body<BlobBatch, BATCH_BODY_BYTES_MAX>,
) -> Answer<BlobRefs> {
    let count = batch.contents.len();
    if count > BATCH_BLOBS_MAX {
        return Err(ApiError::bad_request(format!(
            "the batch has {count} blobs, but the limit is {BATCH_BLOBS_MAX}; split it"
        )));
    }

    let contents: Result<Vec<_>, _> = batch
        .contents
        .into_iter()
        .map(JsonContent::into_bytes)
        .collect();
    let contents = contents.map_err(|error| ApiError::bad_request(error.to_string()))?;

    let uploads = state.member()?.tasks.uploads();
    let blobs = uploads.upload_batch(caller, contents).await;
    Ok(Json(BlobRefs {
        blobs: blobs.map_err(|error| upload_error(&state, error))?,
    }))
}

async fn prepare(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Body(wanted): Body<BlobRefs>,
) -> Answer<BlobRefs> {
    let uploads = state.member()?.tasks.uploads();
    let missing = uploads.prepare(caller, wanted.blobs).await;
    Ok(Json(BlobRefs {
        blobs: missing.map_err(|error| upload_error(&state, error))?,
    }))
}

/// Converts an upload error. For a full disk, the message states the free space, and the client
/// adds the size of its file.
fn upload_error(state: &ApiState, error: UploadError) -> ApiError {
    if !matches!(error, UploadError::Blob(BlobError::DiskFull)) {
        return error.into();
    }
    let Some(disk) = state
        .member()
        .ok()
        .and_then(|member| member.blobs.disk().ok())
    else {
        return error.into();
    };
    let free_mib = disk.free_bytes >> 20;
    let reserve_mib = state.ledger().disk().limits().resume_bytes >> 20;
    ApiError::conflict(format!(
        "{error} (it has {free_mib} MiB free, of which {reserve_mib} MiB must stay free)"
    ))
}

async fn show(
    State(state): State<ApiState>,
    Extension(caller): Extension<Caller>,
    Segment(hash): Segment<String>,
) -> Answer<BlobRow> {
    let blobs = blobs(&state)?;
    let Payer::Token(token) = caller.payer() else {
        return Ok(Json(row(blocking(move || blobs.find(&hash)).await??)));
    };

    // A token sees only the files that it has uploaded.
    let uploads = state.member()?.tasks.uploads();
    let unknown = ApiError::not_found(format!(
        "this token has uploaded no file with the full hash {hash:.64}"
    ));
    if !hash
        .parse()
        .is_ok_and(|hash| uploads.has_uploaded(token, hash))
    {
        return Err(unknown);
    }

    let info = blocking(move || blobs.find(&hash)).await??;
    // Hide directories. Their completeness would reveal whether other people have uploaded the
    // files that they list.
    if info.is_directory || !info.is_complete || info.replica_for.is_some() {
        return Err(unknown);
    }

    Ok(Json(row(BlobInfo {
        pin: None,
        replicas: Vec::new(),
        ..info
    })))
}

async fn content(
    State(state): State<ApiState>,
    Segment(hash): Segment<String>,
    Params(query): Params<ContentQuery>,
) -> Result<Content, ApiError> {
    let blobs = blobs(&state)?;
    let store = blobs.clone();
    let lease = blocking(move || store.open(&hash)).await??;
    Ok(Content::new(&blobs, lease, !query.client_verifies))
}

async fn fetch(
    State(state): State<ApiState>,
    Segment(hash): Segment<String>,
    Body(request): Body<BlobFetch>,
) -> Answer<BlobRow> {
    let blobs = blobs(&state)?;
    let BlobFetch {
        from,
        is_public_only,
    } = request;
    let info = if is_public_only {
        blobs.obtain_public(&hash, from).await
    } else {
        blobs.obtain(&hash, from).await
    };
    Ok(Json(row(info?)))
}

async fn progress(
    State(state): State<ApiState>,
    Segment(hash): Segment<Hash>,
) -> Answer<FetchProgress> {
    let blobs = blobs(&state)?;
    let received_bytes = blocking(move || blobs.received_bytes(hash)).await?;
    Ok(Json(FetchProgress { received_bytes }))
}

async fn pin(
    State(state): State<ApiState>,
    Segment(hash): Segment<String>,
    Body(pin): Body<BlobPin>,
) -> Answer<BlobRow> {
    let blobs = blobs(&state)?;
    let BlobPin {
        name,
        is_directory,
        copies,
        is_public,
        allowed_nodes,
        allowed_accounts,
        listings,
        until_unlisted,
    } = pin;
    let settings = PinSettings {
        name,
        is_directory,
        copies,
        is_public,
        allowed_nodes,
        allowed_accounts,
        listings,
        until_unlisted,
    };
    Ok(Json(row(
        blocking(move || blobs.pin(&hash, settings)).await??
    )))
}

async fn unpin(State(state): State<ApiState>, Segment(hash): Segment<String>) -> Answer<BlobRef> {
    let blobs = blobs(&state)?;
    Ok(Json(blobs.unpin(&hash).await?))
}

async fn remove(State(state): State<ApiState>, Segment(hash): Segment<String>) -> Answer<BlobRef> {
    let blobs = blobs(&state)?;
    Ok(Json(blobs.remove(&hash).await?))
}

pub(super) fn row(info: BlobInfo) -> BlobRow {
    let BlobInfo {
        blob,
        is_directory,
        total_bytes,
        is_complete,
        replica_for,
        pin,
        replicas,
    } = info;
    let pin = pin.map(
        |PinSettings {
             name,
             is_directory,
             copies,
             is_public,
             allowed_nodes,
             allowed_accounts,
             listings,
             until_unlisted,
         }| {
            BlobPin {
                name,
                is_directory,
                copies,
                is_public,
                allowed_nodes,
                allowed_accounts,
                listings,
                until_unlisted,
            }
        },
    );
    BlobRow {
        blob,
        is_directory,
        total_bytes,
        is_complete,
        replica_for,
        pin,
        replicas,
    }
}

/// A request body of any size. Reading it as a stream bypasses the server's body limit.
struct Upload(BodyDataStream);

impl<S: Send + Sync> FromRequest<S> for Upload {
    type Rejection = ApiError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ApiError> {
        Ok(Self(request.into_body().into_data_stream()))
    }
}

impl OperationInput for Upload {
    fn operation_input(context: &mut GenContext, operation: &mut Operation) {
        let content = [(OCTET_STREAM.to_owned(), MediaType::default())].into();
        aide::operation::set_body(
            context,
            operation,
            RequestBody {
                content,
                ..RequestBody::default()
            },
        );
    }
}

/// A response that streams a blob. If the blob turns out to be damaged, the response ends before
/// its declared length.
pub(super) struct Content(Response);

impl Content {
    fn new(blobs: &Blobs, lease: BlobLease, verify: bool) -> Self {
        let length = lease.blob().size.to_string();
        let headers = [
            (header::CONTENT_TYPE, OCTET_STREAM.to_owned()),
            (header::CONTENT_LENGTH, length),
        ];
        Self(
            (
                headers,
                Extension(FromDisk),
                axum::body::Body::from_stream(blobs.read(lease, verify)),
            )
                .into_response(),
        )
    }
}

impl IntoResponse for Content {
    fn into_response(self) -> Response {
        self.0
    }
}

impl OperationOutput for Content {
    type Inner = ();

    fn inferred_responses(_: &mut GenContext, _: &mut Operation) -> Answers {
        let response = openapi::Response {
            description: "The content.".to_owned(),
            content: [(OCTET_STREAM.to_owned(), MediaType::default())].into(),
            ..openapi::Response::default()
        };
        vec![(Some(openapi::StatusCode::Code(200)), response)]
    }
}

impl From<UploadError> for ApiError {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::Blob(error) => error.into(),
            UploadError::Revoked => Self::unauthorized(error.to_string()),
            UploadError::Quota(_) | UploadError::LoginQuota(_) | UploadError::CallQuota(_) => {
                Self::conflict(error.to_string())
            }
            UploadError::Store(_) => Self::internal(&error),
        }
    }
}

impl From<BlobError> for ApiError {
    fn from(error: BlobError) -> Self {
        let detail = error.to_string();
        match error {
            BlobError::Missing(_) | BlobError::NotFound(_) => Self::not_found(detail),
            BlobError::Invalid(_) | BlobError::Tree(_) => Self::bad_request(detail),
            BlobError::Full { .. }
            | BlobError::DiskFull
            | BlobError::DiskTooSmall { .. }
            | BlobError::InUse(_) => Self::conflict(detail),
            BlobError::Unavailable { .. } | BlobError::BadTicket(_) => Self::unavailable(detail),
            BlobError::Io(_) => Self::internal(&error),
        }
    }
}
