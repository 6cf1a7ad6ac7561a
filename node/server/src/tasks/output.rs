//! Streaming download of an output archive.

use std::io::{self, SeekFrom};

use aide::OperationOutput;
use aide::generate::GenContext;
use aide::openapi::{self, MediaType, Operation};
use axum::Extension;
use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use mesh30k_blobs::BlobLease;
use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::http::problem::ApiError;
use crate::http::shares::FromDisk;
use crate::routes::Answers;

const OCTET_STREAM: &str = "application/octet-stream";
/// Maximum size of one read from the archive.
const CHUNK_BYTES: u64 = 256 << 10;
/// Maximum number of concurrent downloads. The request guard does not limit them, because it
/// releases its permit before the body is sent. Further requests get status 503.
pub(crate) const DOWNLOADS_MAX: usize = 256;
static DOWNLOADS: Semaphore = Semaphore::const_new(DOWNLOADS_MAX);

/// A part's output archive, or status 204 if the part has no result yet.
pub(crate) enum OutputResponse {
    Pending,
    Ready(Box<Download>),
}

/// An open archive. The response body owns it until the last byte is sent or the client
/// disconnects.
pub(crate) struct Download {
    file: File,
    left_bytes: u64,
    _lease: BlobLease,
    _permit: SemaphorePermit<'static>,
}

impl OutputResponse {
    /// Sends an archive from the byte `offset`.
    pub(crate) async fn open(lease: BlobLease, offset: u64) -> Result<Self, ApiError> {
        let size = lease.blob().size;
        let left_bytes = size.checked_sub(offset).ok_or_else(|| {
            ApiError::bad_request(format!(
                "the offset exceeds the output, which has {size} bytes"
            ))
        })?;
        let permit = DOWNLOADS.try_acquire().map_err(|_| {
            ApiError::unavailable(format!(
                "the node is already sending its limit of {DOWNLOADS_MAX} outputs; retry later"
            ))
        })?;
        let mut file = File::open(lease.path())
            .await
            .map_err(|error| ApiError::internal(&error))?;
        if offset > 0 {
            let sought = file.seek(SeekFrom::Start(offset)).await;
            sought.map_err(|error| ApiError::internal(&error))?;
        }
        Ok(Self::Ready(Box::new(Download {
            file,
            left_bytes,
            _lease: lease,
            _permit: permit,
        })))
    }
}

impl Download {
    /// Reads the next chunk, or returns `None` at the end. An error aborts the response, so the
    /// client receives fewer bytes than `Content-Length` announced.
    async fn next_chunk(mut self) -> io::Result<Option<(Vec<u8>, Self)>> {
        let length = self.left_bytes.min(CHUNK_BYTES);
        if length == 0 {
            return Ok(None);
        }
        let mut chunk = vec![0; length as usize];
        self.file.read_exact(&mut chunk).await?;
        self.left_bytes -= length;
        Ok(Some((chunk, self)))
    }
}

impl IntoResponse for OutputResponse {
    fn into_response(self) -> Response {
        let Self::Ready(download) = self else {
            return StatusCode::NO_CONTENT.into_response();
        };
        let length = download.left_bytes.to_string();
        let headers = [
            (header::CONTENT_TYPE, OCTET_STREAM),
            (header::CONTENT_LENGTH, length.as_str()),
        ];
        let body = Body::from_stream(futures::stream::try_unfold(*download, Download::next_chunk));
        (headers, Extension(FromDisk), body).into_response()
    }
}

impl OperationOutput for OutputResponse {
    type Inner = ();

    fn inferred_responses(_: &mut GenContext, _: &mut Operation) -> Answers {
        let archive = openapi::Response {
            description:
                "The output archive: an index, followed by stdout, stderr and the output files."
                    .to_owned(),
            content: [(OCTET_STREAM.to_owned(), MediaType::default())].into(),
            ..openapi::Response::default()
        };
        let pending = openapi::Response {
            description: "The part has no result yet.".to_owned(),
            ..openapi::Response::default()
        };
        vec![
            (Some(openapi::StatusCode::Code(200)), archive),
            (Some(openapi::StatusCode::Code(204)), pending),
        ]
    }
}
