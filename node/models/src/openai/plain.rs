//! Formats the answer of a program that is not a model server.

use std::sync::atomic::{AtomicU64, Ordering};

use mesh30k_agents_core::{Endpoint, Usage};
use mesh30k_ledger::types::Hash;
use mesh30k_models_core::sse::Event;
use mesh30k_runtime::clock::wall_ms;
use serde_json::{Value, json};

use super::request::Request;

/// Wraps plain text as a chat completion or a response, whole or as events.
pub(super) struct PlainText {
    is_chat: bool,
    id: String,
    created_s: u64,
    model: Value,
    max_tokens: Option<u32>,
    streams_usage: bool,
    text: String,
    /// The start of a character whose other bytes are in the next chunk.
    partial: Vec<u8>,
    sequence_number: u64,
}

impl PlainText {
    pub(super) fn new(request: &Request) -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let now_ms = wall_ms();
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let id = Hash::derive(
            "mesh30k answer id",
            &[&now_ms.to_le_bytes(), &count.to_le_bytes()],
        );

        Self {
            is_chat: request.endpoint == Endpoint::Chat,
            id: format!("{:.32}", id.to_string()),
            created_s: now_ms / 1_000,
            model: request.body.value("model"),
            max_tokens: request.max_tokens(),
            streams_usage: request.body.value("stream_options")["include_usage"] == true,
            text: String::new(),
            partial: Vec::new(),
            sequence_number: 0,
        }
    }

    /// Returns the whole answer, whose text is `bytes`.
    pub(super) fn whole(mut self, bytes: &[u8], usage: Usage) -> Value {
        self.text = String::from_utf8_lossy(bytes).into_owned();
        if !self.is_chat {
            return self.response(Some(usage));
        }
        let message = json!({ "role": "assistant", "content": self.text });
        let choice =
            json!({ "index": 0, "message": message, "finish_reason": self.finish_reason(usage) });
        self.chat("chat.completion", &[choice], Some(usage))
    }

    /// Returns the events before the text.
    pub(super) fn start(&mut self) -> Vec<Event> {
        if self.is_chat {
            return vec![self.chunk(&json!({ "role": "assistant", "content": "" }), None)];
        }
        vec![
            self.event("created", json!({ "response": self.response(None) })),
            self.event(
                "output_item.added",
                json!({ "output_index": 0, "item": self.item("in_progress", &[]) }),
            ),
            self.part_event("content_part.added", json!({ "part": self.part() })),
        ]
    }

    /// Returns the event for the next bytes of text, if they complete a character.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> Option<Event> {
        self.partial.extend_from_slice(bytes);
        let rest = self
            .partial
            .utf8_chunks()
            .last()
            .map_or(0, |chunk| chunk.invalid().len());
        self.take(self.partial.len().saturating_sub(rest))
    }

    /// Returns the events after the text.
    pub(super) fn end(&mut self, usage: Usage) -> Vec<Event> {
        let mut events = Vec::from_iter(self.take(self.partial.len()));

        if self.is_chat {
            events.push(self.chunk(&json!({}), Some(self.finish_reason(usage))));
            let usage = self.streams_usage.then(|| {
                self.chat("chat.completion.chunk", &[], Some(usage))
                    .to_string()
            });
            events.extend(
                usage
                    .into_iter()
                    .chain(["[DONE]".to_owned()])
                    .map(|data| Event { name: None, data }),
            );
            return events;
        }

        let status = self.status(usage);
        let response = self.response(Some(usage));
        events.extend([
            self.part_event(
                "output_text.done",
                json!({ "text": self.text, "logprobs": [] }),
            ),
            self.part_event("content_part.done", json!({ "part": self.part() })),
            self.event(
                "output_item.done",
                json!({ "output_index": 0, "item": self.item(status, &[self.part()]) }),
            ),
            self.event(status, json!({ "response": response })),
        ]);
        events
    }

    fn take(&mut self, bytes: usize) -> Option<Event> {
        let delta = String::from_utf8_lossy(self.partial.drain(..bytes).as_slice()).into_owned();
        self.text += &delta;
        match self.is_chat {
            _ if delta.is_empty() => None,
            true => Some(self.chunk(&json!({ "content": delta }), None)),
            false => Some(self.part_event(
                "output_text.delta",
                json!({ "delta": delta, "logprobs": [] }),
            )),
        }
    }

    /// Returns whether the answer ended exactly at the token limit. A program cannot say why it
    /// stopped, so this is the only sign of truncation.
    fn is_cut(&self, usage: Usage) -> bool {
        self.max_tokens
            .is_some_and(|most| usage.completion_tokens == most)
    }

    fn finish_reason(&self, usage: Usage) -> &'static str {
        if self.is_cut(usage) { "length" } else { "stop" }
    }

    fn status(&self, usage: Usage) -> &'static str {
        if self.is_cut(usage) {
            "incomplete"
        } else {
            "completed"
        }
    }

    fn chunk(&self, delta: &Value, finish_reason: Option<&str>) -> Event {
        let choice = json!({ "index": 0, "delta": delta, "finish_reason": finish_reason });
        Event {
            name: None,
            data: self
                .chat("chat.completion.chunk", &[choice], None)
                .to_string(),
        }
    }

    fn chat(&self, object: &str, choices: &[Value], usage: Option<Usage>) -> Value {
        json!({
            "id": format!("chatcmpl-{}", self.id),
            "object": object,
            "created": self.created_s,
            "model": self.model,
            "choices": choices,
            "usage": usage.map(|usage| json!({
                "prompt_tokens": usage.prompt_tokens,
                "completion_tokens": usage.completion_tokens,
                "total_tokens": usage.tokens(),
            })),
        })
    }

    /// Returns the response object. It is in progress until `usage` is known.
    fn response(&self, usage: Option<Usage>) -> Value {
        let status = usage.map_or("in_progress", |usage| self.status(usage));
        json!({
            "id": format!("resp_{}", self.id),
            "object": "response",
            "created_at": self.created_s,
            "model": self.model,
            "status": status,
            "incomplete_details": (status == "incomplete").then(|| json!({ "reason": "max_output_tokens" })),
            "output": Vec::from_iter(usage.map(|_| self.item(status, &[self.part()]))),
            "parallel_tool_calls": false,
            "tool_choice": "none",
            "tools": [],
            "usage": usage.map(|usage| json!({
                "input_tokens": usage.prompt_tokens,
                "input_tokens_details": { "cached_tokens": 0 },
                "output_tokens": usage.completion_tokens,
                "output_tokens_details": { "reasoning_tokens": 0 },
                "total_tokens": usage.tokens(),
            })),
        })
    }

    fn item(&self, status: &str, content: &[Value]) -> Value {
        let id = format!("msg_{}", self.id);
        json!({ "id": id, "type": "message", "role": "assistant", "status": status, "content": content })
    }

    fn part(&self) -> Value {
        json!({ "type": "output_text", "text": self.text, "annotations": [] })
    }

    fn part_event(&mut self, kind: &str, mut fields: Value) -> Event {
        fields["item_id"] = format!("msg_{}", self.id).into();
        fields["output_index"] = 0.into();
        fields["content_index"] = 0.into();
        self.event(kind, fields)
    }

    fn event(&mut self, kind: &str, mut fields: Value) -> Event {
        let name = format!("response.{kind}");
        fields["type"] = name.as_str().into();
        fields["sequence_number"] = self.sequence_number.into();
        self.sequence_number += 1;
        Event {
            name: Some(name),
            data: fields.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use mesh30k_models_core::calls::Payload;
    use mesh30k_types::caller::Caller;
    use proptest::prelude::*;

    use super::*;
    use crate::{Completion, RequestBody};

    proptest! {
        #[test]
        fn streamed_text_equals_whole_text(text in "\\PC{0,20}", tail: Vec<u8>, size in 1_usize..9, is_chat: bool) {
            let endpoint = if is_chat { Endpoint::Chat } else { Endpoint::Responses };
            let request = Request::new(endpoint, RequestBody::default(), Caller::Owner);
            let bytes = [text.as_bytes(), &tail].concat();
            let mut plain = PlainText::new(&request);
            let mut events = plain.start();
            events.extend(bytes.chunks(size).filter_map(|chunk| plain.feed(chunk)));
            events.extend(plain.end(Usage::default()));

            let mut streamed = Completion::default();
            let mut whole = Completion::default();
            for event in events.iter() {
                streamed.read(&Payload::of_event(event));
            }
            whole.read(&PlainText::new(&request).whole(&bytes, Usage::default()).into());
            prop_assert_eq!(whole.text(), String::from_utf8_lossy(&bytes));
            prop_assert_eq!(streamed, whole);
        }
    }
}
