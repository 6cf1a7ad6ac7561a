//! Errors in a model's reply. Their messages go back to the model, so that it can correct them.

use super::{REPLY_BYTES_MAX, STEPS_MAX};
use crate::types::Type;

/// The reason why a reply is not a plan.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReplyError {
    #[error("the reply has {0} bytes, but the limit is {REPLY_BYTES_MAX}")]
    TooLong(usize),
    #[error("the reply is not a JSON object")]
    NoObject,
    #[error("the reply is not complete JSON: {0}")]
    Json(serde_json::Error),
    #[error("unknown key {0:.40}; use step1 to step{STEPS_MAX}, question or impossible")]
    UnknownKey(String),
    #[error("the plan has no steps")]
    NoSteps,
    #[error("{name}: {error}")]
    Step { name: String, error: StepError },
}

/// The reason why a step in a reply is invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum StepError {
    #[error(r#"a step must look like {{"ACTION":{{"FIELD":"VALUE"}}}}"#)]
    Malformed,
    #[error("the action {0:.40} is not available here")]
    UnknownAction(String),
    #[error("{form} has no field {field:.40}")]
    UnknownField { form: String, field: String },
    #[error("{form} needs the field {field}")]
    MissingField { form: String, field: String },
    #[error("output is {0:.80}, but must be one of args")]
    UnusedOutput(String),
    #[error("output is {0:.80}, which exists; choose a new name, and save the result afterwards")]
    GivenOutput(String),
    #[error("{field} is {found:.80}, but must be {expected}")]
    WrongType {
        field: String,
        found: String,
        expected: Type,
    },
}
