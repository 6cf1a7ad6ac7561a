//! Streamed calls to language models.
//!
//! A model call is an HTTP request to an [`Endpoint`]. Its answer is the model server's status and
//! bytes, which the requester reads while the server produces them.
//!
//! - [`check_request`] decides whether a request may reach a model server.
//! - [`read_form`] and [`write_form`] carry a multipart form as JSON.
//! - [`Router`] chooses a server for each call, on the requester's node.
//! - [`Outages`] decides whether a call waits for a model that has no server.
//! - [`Payload`] reads the JSON of an answer, and [`Completion`] assembles its text.
//! - [`Prompt`] measures a request, and [`Meter`] counts the tokens in its answer.
//! - [`ChatPrompt`] converts a request, so that Ollama reveals whether it would cut it.
//! - [`Upload`] receives a large request in pieces.
//! - [`Outbox`] holds an answer on its host until the requester may read it.
//! - [`Tab`] is what a requester owes a host. The requester pays it in the background, so no token
//!   waits for a block.
//!
//! [`Endpoint`]: mesh30k_agents_core::Endpoint

mod audio_type;
mod call_record;
mod completion;
mod form;
mod info;
mod kind;
mod meter;
mod name;
mod ollama;
mod outages;
mod outbox;
pub(crate) mod payload;
mod request;
mod router;
mod tab;
mod upload;

pub use audio_type::AudioType;
use borsh::{BorshDeserialize, BorshSerialize};
pub use call_record::CallRecord;
pub use completion::{Choice, Completion, ToolCall};
pub use form::{FORM_CONTENT_TYPE, read_form, write_form};
pub use info::{Abilities, Fit, ModelInfo, ModelState, RequestNeeds};
pub use kind::{ModelKind, UnknownKind, WrongKind};
use mesh30k_types::failure::{Failure, FailureCode};
pub use meter::{Meter, Prompt, estimate_prompt_tokens};
pub use name::{
    AUTO, COUNCIL, MODEL_ID_BYTES_MAX, ModelAddress, Owners, agent_name_of, candidate_name,
    is_candidate, is_virtual, virtual_model,
};
pub use ollama::{ChatPrompt, embedding_list};
pub use outages::{Outages, RESTART_WAIT_MS};
pub use outbox::{CREDIT_TOKENS, Outbox, PIECE_TOKENS_MAX};
pub use payload::{ChoiceUpdate, Ending, Payload};
pub use request::{Refusal, check_request, is_optional_field, is_optional_tool};
pub use router::{Load, Rating, Router};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use tab::Tab;
pub use upload::{
    FIRST_PIECE_BYTES, INLINE_BYTES_MAX, REQUEST_BYTES_MAX, Upload, check_request_size,
    large_request_bytes, next_piece_bytes, transfer_time_max,
};

/// Maximum size of an answer, in bytes. A streamed token takes a few hundred bytes of JSON.
pub const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The status and the kind of content of an answer.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
#[serde(deny_unknown_fields)]
pub struct Head {
    /// The HTTP status code of the model server.
    pub status: u16,
    pub format: Format,
}

/// The kind of content of an answer.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    BorshSerialize,
    BorshDeserialize,
    JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "AnswerFormat")]
pub enum Format {
    /// Server-sent events in the endpoint's format.
    Events,
    /// One JSON value in the endpoint's format.
    Json,
    /// Plain text: the answer of a program that is not a model server, a transcript, or an error
    /// that is not JSON.
    Text,
    /// Generated speech.
    Audio(AudioType),
}

impl Format {
    /// Returns the value of the `Content-Type` header.
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::Events => "text/event-stream",
            Self::Json => "application/json",
            Self::Text => "text/plain; charset=utf-8",
            Self::Audio(audio) => audio.media_type(),
        }
    }
}

impl Head {
    /// The head of an answer whose agent sends none.
    pub const TEXT: Self = Self {
        status: 200,
        format: Format::Text,
    };

    pub const fn is_success(self) -> bool {
        matches!(self.status, 200..=299)
    }

    /// Returns whether the server refused the request for a reason that another server may not
    /// have.
    pub const fn is_server_fault(self) -> bool {
        !self.is_success() && !matches!(self.status, 400 | 413 | 422)
    }

    /// Returns whether the server lacks the endpoint or the model, although it may work otherwise.
    pub const fn is_unsupported(self) -> bool {
        matches!(self.status, 404 | 405 | 501)
    }

    /// Returns the failure that an error status stands for.
    pub fn failure(self) -> Failure {
        let code = match self.status {
            429 => FailureCode::Busy,
            502..=504 => FailureCode::Unavailable,
            _ if self.is_server_fault() => FailureCode::Failed,
            _ => FailureCode::Invalid,
        };
        Failure::new(
            code,
            format!("the model server answered with status {}", self.status),
        )
    }
}
