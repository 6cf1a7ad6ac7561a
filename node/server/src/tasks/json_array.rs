//! Streaming of a JSON array, so that a long list is never in memory as a whole.

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use serde::Serialize;

/// A chunk ends with the first item that brings it to this size.
const CHUNK_BYTES: usize = 32 << 10;

/// Returns a response that serialises `items` as fast as the client reads them.
pub(super) fn json_array<T: Serialize + 'static>(
    items: impl Iterator<Item = T> + Send + 'static,
) -> Response {
    let mut items = items.fuse();
    let mut is_first = true;
    let chunks = std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES
            && let Some(item) = items.next()
        {
            if !std::mem::take(&mut is_first) {
                chunk.push(b',');
            }
            if let Err(error) = serde_json::to_writer(&mut chunk, &item) {
                return Some(Err(error));
            }
        }
        (!chunk.is_empty()).then_some(Ok(chunk))
    });

    let chunks = std::iter::once(Ok(b"[".to_vec()))
        .chain(chunks)
        .chain([Ok(b"]".to_vec())]);
    (
        [(header::CONTENT_TYPE, "application/json")],
        Body::from_stream(futures::stream::iter(chunks)),
    )
        .into_response()
}

#[cfg(test)]
mod tests {
    use axum::body::Bytes;
    use futures::TryStreamExt as _;

    use super::*;

    #[tokio::test]
    async fn long_list_is_sent_in_small_chunks() {
        for count in [0, 1, 2, 21] {
            let names = vec!["\u{1}".repeat(4_096); count];
            let body = json_array(names.clone().into_iter()).into_body();
            let chunks: Vec<Bytes> = body.into_data_stream().try_collect().await.unwrap();
            assert!(chunks.iter().all(|chunk| chunk.len() <= 2 * CHUNK_BYTES));
            assert_eq!(chunks.concat(), serde_json::to_vec(&names).unwrap());
        }
    }
}
