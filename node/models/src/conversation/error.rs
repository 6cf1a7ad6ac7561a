//! Errors of conversations.

use std::io;
use std::sync::Arc;

use mesh30k_home::store::StoreError;
use mesh30k_types::failure::Failure;

/// Why a request about a conversation was refused. Each variant has a complete message.
#[derive(Debug, thiserror::Error)]
pub enum ConversationError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    /// A message or a fact does not fit into the context.
    #[error("{0}")]
    TooLong(String),
    /// A limit on the number or size of conversations is reached.
    #[error("{0}")]
    Limit(String),
    /// Too many requests wait for the current turn, or too many turns are running.
    #[error("{0}")]
    Busy(String),
    #[error("cannot look up the model's servers: {0}")]
    Lookup(Failure),
    #[error("cannot access the transcript: {0}")]
    Storage(#[from] io::Error),
    #[error("cannot read a message of the conversation: {0}")]
    Message(#[source] serde_json::Error),
    /// The transcript is damaged, or cannot be read or written.
    #[error("cannot use the transcript: {0}")]
    Transcript(Arc<StoreError>),
}

impl From<StoreError> for ConversationError {
    fn from(error: StoreError) -> Self {
        Self::Transcript(Arc::new(error))
    }
}

impl ConversationError {
    /// Returns the HTTP status code.
    pub const fn status(&self) -> u16 {
        match self {
            Self::Invalid(_) | Self::TooLong(_) => 400,
            Self::NotFound(_) => 404,
            Self::Busy(_) => 409,
            Self::Limit(_) => 422,
            Self::Lookup(_) | Self::Storage(_) | Self::Message(_) | Self::Transcript(_) => 500,
        }
    }
}
