//! Typed requests between nodes (RPC).
//!
//! Each lane declares its messages in one [`requests!`](crate::requests) table. A request's type
//! then has its lane, its answer and its limits. A client uses [`call`]. A server reads the table's
//! enum with [`crate::inbound::decode`], and replies with [`Request::answer`].
//!
//! A table's timeout covers only the peer's processing time. [`Control::request`] adds time for the
//! network, based on the measured round trip and on transfer progress, and logs each failure.

mod table;

use std::time::Duration;

use bytes::Bytes;
use mesh30k_ledger::codec::{CodecError, encode};
use mesh30k_p2p::{Control, Lane, PeerId, RequestError};
use tracing::Instrument as _;

pub use self::table::{DISK_TIME, MEMORY_TIME, Request, Table, Visitor};

/// The way in which a lane wraps its requests and answers.
pub trait Framing: Sync {
    /// Wraps an encoded request.
    fn frame(&self, request: Vec<u8>) -> Result<Bytes, RequestError>;

    /// Returns the encoded answer in a response.
    fn unframe(&self, response: Bytes) -> Result<Bytes, RequestError>;
}

/// What one call needs beyond its table.
#[derive(Clone, Copy, Default)]
pub struct CallOptions<'a> {
    /// The table's lane with another kind of traffic, such as [`Lane::bulk`].
    pub lane: Option<Lane>,
    /// Replaces [`Request::SERVICE_TIME`], for a request that says how long the peer may hold it.
    pub service_time: Option<Duration>,
    /// Set on a lane with envelopes.
    pub framing: Option<&'a dyn Framing>,
}

/// Sends a request to a peer, and waits for its answer. A failure is logged, and is not retried.
pub async fn call<T: Table, R: Request<T>>(
    control: &Control,
    peer: PeerId,
    request: R,
) -> Result<R::Answer, RequestError> {
    call_with(control, peer, request, CallOptions::default()).await
}

/// Like [`call`], with options.
pub fn call_with<T: Table, R: Request<T>>(
    control: &Control,
    peer: PeerId,
    request: R,
    options: CallOptions<'_>,
) -> impl Future<Output = Result<R::Answer, RequestError>> {
    // An `async fn` would add another copy of the arguments to every caller's future.
    let decode = |answer: Bytes| R::decode_answer(&answer);
    call_decoding(control, peer, request, options, decode)
}

/// Like [`call_with`], but `decode` reads the answer, and can keep a part of it without a copy.
pub async fn call_decoding<T: Table, R: Request<T>, A>(
    control: &Control,
    peer: PeerId,
    request: R,
    options: CallOptions<'_>,
    decode: impl FnOnce(Bytes) -> Result<A, CodecError>,
) -> Result<A, RequestError> {
    let lane = options.lane.unwrap_or(T::LANE);
    let service_time = options.service_time.unwrap_or(R::SERVICE_TIME);
    let span = tracing::debug_span!("request", name = R::NAME);
    let log = |error: &RequestError| {
        tracing::debug!(parent: &span, %peer, %lane, %error, "request failed");
    };

    let encoded = encode::<T>(&request.into());
    let body = match options.framing {
        Some(framing) => framing.frame(encoded).inspect_err(log)?,
        None => encoded.into(),
    };
    let response = control
        .request(peer, lane, body, service_time)
        .instrument(span.clone())
        .await?;

    let answer = match options.framing {
        Some(framing) => framing.unframe(response).inspect_err(log)?,
        None => response,
    };
    decode(answer)
        .map_err(|error| RequestError::Malformed {
            reason: error.to_string(),
        })
        .inspect_err(log)
}
