//! Extracts the text of a model server's answer, for jobs that are text in, text out.

use mesh30k_api::work::FailRequest;
use mesh30k_tasks_core::attached::{OUTPUT_BYTES_MAX, Usage};
use mesh30k_tasks_core::models::{Format, Head};
use serde_json::Value;

use super::super::attempt::permanent_failure;
use super::events::Events;
use super::upstream::error_message;

/// What a model server has answered so far.
#[derive(Default)]
pub(super) struct Text {
    pub(super) content: String,
    pub(super) has_reasoning: bool,
    /// The length of the vector, if the answer is an embedding.
    pub(super) dimensions: Option<usize>,
    pub(super) usage: Option<Usage>,
    /// The status and the message, if the server reported an error.
    pub(super) error: Option<(u16, String)>,
    head: Option<Head>,
    events: Events,
    /// An answer that is not a stream.
    body: Vec<u8>,
}

impl Text {
    pub(super) fn feed(&mut self, head: Head, bytes: &[u8]) -> Result<(), FailRequest> {
        self.head = Some(head);
        if head.is_success() && head.format == Format::Events {
            let mut events = std::mem::take(&mut self.events);
            events.feed(bytes, |data| self.read(data));
            self.events = events;
        } else {
            self.body.extend_from_slice(bytes);
        }
        if self.content.len().max(self.body.len()) > OUTPUT_BYTES_MAX {
            return Err(permanent_failure(format!("the answer exceeds the limit of {OUTPUT_BYTES_MAX} bytes")));
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Self {
        let head = self.head.unwrap_or(Head::TEXT);
        let body = std::mem::take(&mut self.body);
        match head.format {
            _ if !head.is_success() => self.error = Some((head.status, error_message(&body))),
            Format::Text => {
                self.error = Some((head.status, "the answer is neither JSON nor an event stream".to_owned()))
            }
            Format::Json | Format::Events => self.read(&body),
        }
        self
    }

    /// Reads one event or one whole answer.
    fn read(&mut self, json: &[u8]) {
        let Ok(answer) = serde_json::from_slice::<Value>(json) else { return };
        let choice = &answer["choices"][0];
        let message = choice.get("delta").unwrap_or(&choice["message"]);
        self.content.push_str(message["content"].as_str().unwrap_or_default());
        self.has_reasoning |= message["reasoning"].is_string() || message["reasoning_content"].is_string();
        self.dimensions = answer["data"][0]["embedding"].as_array().map(Vec::len);
        self.usage = serde_json::from_value(answer["usage"].clone()).ok().or(self.usage);
        if !answer["error"].is_null() {
            let status = answer["error"]["code"].as_u64().and_then(|code| code.try_into().ok());
            self.error = Some((status.unwrap_or(500), error_message(json)));
        }
    }
}
