//! Client for the gateway's chat completions.

use std::ops::ControlFlow;

use mesh30k_api::models::ModelBill;
use mesh30k_api::problem::Problem;
use mesh30k_api::routes::{self, Request};
use mesh30k_api::sources::{PROGRESS_EVENT, REPLY_EVENT, Source, Sources, TEXT_EVENT, TextPiece};
use mesh30k_models_core::calls::{Completion, Payload, ToolCall};
use mesh30k_types::failure::FailureCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::event_stream::read_events;
use super::{ApiClient, BODY_BYTES_MAX, ClientError, clock};

/// A model's complete answer.
#[derive(Clone, Debug)]
pub struct ChatAnswer {
    /// The answer, without the model's reasoning.
    pub text: String,
    pub tool_calls: Vec<ToolCall>,
    /// Whether the token limit ended the answer.
    pub is_cut_off: bool,
    /// The model that `auto` has chosen.
    pub chosen_model: Option<String>,
    /// For a council, the sum of its calls.
    pub bill: Option<ModelBill>,
    /// Present if a council has answered.
    pub sources: Option<Sources>,
    /// The time from the request to the answer.
    pub wall_ms: u64,
}

/// An event of a request with the option `mesh30k.progress`.
#[derive(Clone, Debug)]
pub enum ChatProgress {
    /// A call of a council has started or ended.
    Call(Box<Source>),
    /// The next piece of the answer.
    Text(String),
}

impl ChatAnswer {
    /// Parses a response of [`routes::CHAT`] that is not a stream. `url` names the node in errors.
    /// `wall_ms` is 0.
    ///
    /// # Errors
    /// Returns the gateway's error as [`ClientError::Refused`], with a failure code.
    pub fn parse(url: &str, status: u16, body: &[u8]) -> Result<Self, ClientError> {
        Self::from_payload(url, status, &Payload::parse(body))
    }

    fn from_payload(url: &str, status: u16, payload: &Payload) -> Result<Self, ClientError> {
        if status != 200 {
            return Err(refusal(status, payload.json()));
        }

        let mut completion = Completion::default();
        completion.read(payload);
        let choice = completion
            .choices
            .into_iter()
            .next()
            .ok_or_else(|| unexpected(url, "it has no answer"))?;

        let notes = &payload.json()["mesh30k"];
        Ok(Self {
            is_cut_off: choice.finish_reason.as_deref() == Some("length"),
            text: choice.answer().to_owned(),
            tool_calls: choice.tool_calls,
            chosen_model: notes["auto"]["model"].as_str().map(str::to_owned),
            bill: notes.get("host").map(|_| decode(url, notes)).transpose()?,
            sources: decode(url, &notes["council"])?,
            wall_ms: 0,
        })
    }
}

impl ApiClient {
    /// Sends the body of a chat completion, and waits for the answer without a timeout.
    ///
    /// # Errors
    /// Same as [`Self::call`]. A refusal has a failure code.
    pub fn chat(&self, request: &impl Serialize) -> Result<ChatAnswer, ClientError> {
        self.chat_with_progress(request, |_| ControlFlow::Continue(()))
    }

    /// Like [`Self::chat`]. If the request asks for progress, `on_progress` gets each event.
    /// `Break` closes the connection, which cancels the calls.
    pub fn chat_with_progress(
        &self,
        request: &impl Serialize,
        mut on_progress: impl FnMut(ChatProgress) -> ControlFlow<()>,
    ) -> Result<ChatAnswer, ClientError> {
        let started_ms = clock::wall_ms();
        let lost = |reason: String| ClientError::Unreachable {
            url: self.base.clone(),
            reason,
        };

        let sent = self.send(&Request::post(routes::CHAT.path(), request)?, None)?;
        let response = sent.map_err(|error| lost(error.to_string()))?;
        let status = response.status().as_u16();
        let mut body = response.into_body();

        if body.mime_type() != Some("text/event-stream") {
            let bytes = body
                .with_config()
                .limit(BODY_BYTES_MAX)
                .read_to_vec()
                .map_err(|error| lost(error.to_string()))?;
            return self.chat_answer(status, &Payload::parse(&bytes), started_ms);
        }

        for event in read_events(body.into_reader()) {
            let event =
                event.map_err(|error| self.unexpected(routes::CHAT.path(), &error.to_string()))?;
            let payload = Payload::of_event(&event);
            let progress = match event.name.as_deref() {
                Some(PROGRESS_EVENT) => ChatProgress::Call(decode(&self.base, payload.json())?),
                Some(TEXT_EVENT) => {
                    ChatProgress::Text(decode::<TextPiece>(&self.base, payload.json())?.text)
                }
                Some(REPLY_EVENT) => return self.chat_answer(status, &payload, started_ms),
                _ => return Err(refusal(502, payload.json())),
            };

            if on_progress(progress).is_break() {
                break;
            }
        }

        Err(lost("the connection closed before the answer".to_owned()))
    }

    fn chat_answer(
        &self,
        status: u16,
        payload: &Payload,
        started_ms: u64,
    ) -> Result<ChatAnswer, ClientError> {
        let answer = ChatAnswer::from_payload(&self.base, status, payload)?;
        Ok(ChatAnswer {
            wall_ms: clock::wall_ms().saturating_sub(started_ms),
            ..answer
        })
    }
}

fn decode<'a, T: Deserialize<'a>>(url: &str, json: &'a Value) -> Result<T, ClientError> {
    T::deserialize(json).map_err(|error| unexpected(url, &error.to_string()))
}

fn unexpected(url: &str, reason: &str) -> ClientError {
    ClientError::Unexpected {
        url: url.to_owned(),
        path: routes::CHAT.path().to_owned(),
        reason: reason.to_owned(),
    }
}

/// Converts an error response in OpenAI's format. Errors from a model server have no failure code,
/// so one is derived from the HTTP status.
fn refusal(status: u16, body: &Value) -> ClientError {
    let error = &body["error"];
    let by_status = match status {
        429 => FailureCode::Busy,
        400..500 => FailureCode::Invalid,
        _ => FailureCode::Failed,
    };

    ClientError::Refused(Problem {
        kind: error["code"].as_str().unwrap_or_default().to_owned(),
        title: "The model did not answer".to_owned(),
        status,
        detail: error["message"].as_str().map_or_else(
            || format!("HTTP status {status}: {:.200}", body.to_string()),
            str::to_owned,
        ),
        failure_code: Some(FailureCode::deserialize(&error["failure_code"]).unwrap_or(by_status)),
    })
}
