//! Extracts the text of a model server's answer, for calls that are text in, text out.

use mesh30k_agents_core::{Endpoint, OUTPUT_BYTES_MAX, Usage};
use mesh30k_api::work::FailRequest;
use mesh30k_models_core::calls::{ANSWER_BYTES_MAX, Completion, Ending, Format, Head, Payload};
use mesh30k_models_core::sse::{Event, EventParser};
use mesh30k_types::json::parse_untrusted;
use serde_json::Value;

use super::http::error_message;

/// What a model server has answered. Call [`Self::finish`] before reading the fields.
#[derive(Default)]
pub(super) struct Text {
    pub(super) content: String,
    pub(super) has_reasoning: bool,
    /// Whether a token limit or the context size has ended the answer.
    pub(super) is_cut_off: bool,
    /// The length of the vector, if the answer is an embedding.
    pub(super) dimensions: Option<usize>,
    /// Whether that vector has only zeros.
    pub(super) is_zero: bool,
    pub(super) usage: Option<Usage>,
    /// The status and the message, if the server reported an error.
    pub(super) error: Option<(u16, String)>,
    head: Option<Head>,
    /// Set for an answer that is a stream.
    parser: Option<EventParser>,
    completion: Completion,
    /// An answer that is not a stream.
    body: Vec<u8>,
}

impl Text {
    pub(super) fn feed(&mut self, head: Head, bytes: &[u8]) -> Result<(), FailRequest> {
        self.head = Some(head);
        if head.is_success() && head.format == Format::Events {
            let parser = self
                .parser
                .get_or_insert(EventParser::new(ANSWER_BYTES_MAX));
            for event in parser.feed(bytes) {
                self.read_event(&event.map_err(|error| FailRequest::permanent(error.to_string()))?);
            }
        } else {
            self.body.extend_from_slice(bytes);
        }

        let first_choice = self.completion.choices.first();
        let text_bytes = first_choice.map_or(0, |choice| choice.text.len());
        if text_bytes.max(self.body.len()) > OUTPUT_BYTES_MAX {
            return Err(FailRequest::permanent(format!(
                "the answer exceeds the limit of {OUTPUT_BYTES_MAX} bytes"
            )));
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Self {
        let head = self.head.unwrap_or(Head::TEXT);
        let body = std::mem::take(&mut self.body);
        match head.format {
            _ if !head.is_success() => self.error = Some((head.status, error_message(&body))),
            Format::Text | Format::Audio(_) => {
                self.error = Some((
                    head.status,
                    "the answer is neither JSON nor an event stream".to_owned(),
                ))
            }
            Format::Json => self.read(&Payload::parse(&body), &body),
            Format::Events => {
                for event in self
                    .parser
                    .take()
                    .iter()
                    .flat_map(EventParser::unterminated)
                {
                    self.read_event(&event);
                }
            }
        }

        self.content = self.completion.text().to_owned();
        let choice = self.completion.choices.first();
        self.is_cut_off = choice.is_some_and(|it| it.finish_reason.as_deref() == Some("length"));
        self.has_reasoning = self
            .completion
            .choices
            .iter()
            .any(|choice| !choice.reasoning.is_empty() || choice.answer() != choice.text);
        self
    }

    fn read_event(&mut self, event: &Event) {
        self.read(&Payload::of_event(event), event.data.as_bytes());
    }

    /// Reads one event or one whole answer, which was parsed from `bytes`.
    fn read(&mut self, payload: &Payload, bytes: &[u8]) {
        self.completion.read(payload);
        if let Some(vector) = payload.embedding().and_then(|vector| vector.as_array()) {
            self.dimensions = Some(vector.len());
            self.is_zero = vector
                .iter()
                .all(|value| value.as_f64().is_none_or(|number| number == 0.0));
        }

        self.usage = payload.usage().or(self.usage);
        if payload.ending() == Some(Ending::Failed) {
            let status = payload.json()["error"]["code"]
                .as_u64()
                .and_then(|code| code.try_into().ok());
            self.error = Some((status.unwrap_or(500), error_message(bytes)));
        }
    }
}

/// Returns whether a chat request limits the length of its answer.
pub(super) fn has_token_limit(request: &str) -> bool {
    let fields = Endpoint::Chat.info().limit_fields;
    parse_untrusted::<Value>(request.as_bytes())
        .is_ok_and(|body| fields.iter().any(|name| !body[*name].is_null()))
}
