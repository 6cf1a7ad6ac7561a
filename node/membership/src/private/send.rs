//! The client side of the admission lane.

use std::time::Duration;

use mesh30k_ledger::codec::{CodecError, decode, encode};
use mesh30k_p2p::{Control, PeerId, RequestError};
use mesh30k_runtime::lanes;

use super::wire::{Request, Response};

/// The reason why a member gave no usable answer. A later attempt may succeed.
#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    /// The member cannot decide now. Only its message is sent over the wire.
    #[error("{reason}")]
    Postponed { reason: String },
    #[error(transparent)]
    Request(RequestError),
    #[error("the member's answer is invalid: {0}")]
    Malformed(CodecError),
    #[error("the member did not answer the application")]
    UnexpectedAnswer,
}

impl Request {
    /// Sends the request to a member.
    pub(super) async fn send(
        &self,
        control: &Control,
        peer: PeerId,
        timeout: Duration,
    ) -> Result<Response, SendError> {
        let answer = control
            .request(peer, lanes::ADMISSION, encode(self).into(), timeout)
            .await;
        let answer = answer.map_err(|error| match error {
            RequestError::Refused { reason } => SendError::Postponed { reason },
            other => SendError::Request(other),
        })?;
        decode(&answer, answer.len()).map_err(SendError::Malformed)
    }
}
