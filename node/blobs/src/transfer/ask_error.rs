//! Errors of one request on the blob lane.

use std::time::Duration;

use mesh30k_p2p::RequestError;

/// The reason why a node did not answer a request. The message follows the node's id.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    #[error("it is not registered")]
    Unregistered,

    #[error("no response within {after:?}")]
    Timeout { after: Duration },
    #[error("it is unreachable")]
    Unreachable,
    #[error(transparent)]
    Request(RequestError),
}

impl From<RequestError> for AskError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Timeout { after, .. } => Self::Timeout { after },
            RequestError::Unreachable { .. } => Self::Unreachable,
            other => Self::Request(other),
        }
    }
}
