//! Formats the result of a call as an OpenAI chat completion.

use mesh30k_api::calls::CallResult;
use mesh30k_ledger::types::Hash;
use serde_json::{Value, json};

use super::request::ChatRequest;

pub(super) struct Reply<'a> {
    pub(super) id: Hash,
    pub(super) created_s: u64,
    pub(super) request: &'a ChatRequest,
    pub(super) result: CallResult,
}

impl Reply<'_> {
    pub(super) fn whole(&self) -> Value {
        let choice = json!({ "index": 0, "message": self.message(), "finish_reason": self.finish_reason() });
        self.object("chat.completion", &[choice], self.usage())
    }

    /// Returns the reply as server-sent events. The whole text is one chunk, because a host sends no output until it
    /// has signed a receipt for all of it.
    pub(super) fn events(&self) -> String {
        let chunk =
            |choices: &[Value], usage| format!("data: {}\n\n", self.object("chat.completion.chunk", choices, usage));
        let mut events = chunk(&[json!({ "index": 0, "delta": self.message(), "finish_reason": null })], None);
        events += &chunk(&[json!({ "index": 0, "delta": {}, "finish_reason": self.finish_reason() })], None);
        if self.request.streams_usage() {
            events += &chunk(&[], self.usage());
        }
        events + "data: [DONE]\n\n"
    }

    fn object(&self, kind: &str, choices: &[Value], usage: Option<Value>) -> Value {
        json!({
            "id": format!("chatcmpl-{}", self.id),
            "object": kind,
            "created": self.created_s,
            "model": self.request.model,
            "choices": choices,
            "usage": usage,
            "mesh30k": self.result.bill,
        })
    }

    fn message(&self) -> Value {
        json!({ "role": "assistant", "content": self.result.output })
    }

    fn finish_reason(&self) -> &'static str {
        match (self.result.usage, self.request.max_tokens()) {
            (Some(usage), Some(most)) if usage.completion_tokens >= most => "length",
            _ => "stop",
        }
    }

    fn usage(&self) -> Option<Value> {
        let usage = self.result.usage?;
        let (prompt, completion) = (u64::from(usage.prompt_tokens), u64::from(usage.completion_tokens));
        Some(json!({ "prompt_tokens": prompt, "completion_tokens": completion, "total_tokens": prompt + completion }))
    }
}
