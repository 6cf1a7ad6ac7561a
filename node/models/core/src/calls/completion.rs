//! The content of an answer, read from its JSON or its events.

use serde::Serialize;
use serde_json::Value;

use super::payload::{Payload, field, items, text};

/// What a model has said so far, for the chat and the responses endpoints. For others, it has only
/// the finish reasons.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Completion {
    /// The choices, in the order in which they first appeared. A response is one choice.
    pub choices: Vec<Choice>,
}

/// One of the answers in a completion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    index: u64,
    /// The raw text, which may include the model's reasoning. See [`Self::answer`].
    pub text: String,
    pub reasoning: String,
    pub tool_calls: Vec<ToolCall>,
    /// As in a chat completion, such as `stop`, `length` or `tool_calls`. `None` until the choice
    /// has ended.
    pub finish_reason: Option<String>,
}

/// A model's request that the client call a function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ToolCall {
    pub id: String,
    pub name: String,
    /// JSON, if the model made no mistake.
    pub arguments: String,
}

/// Maximum number of choices per answer, and of tool calls per choice. Any further ones are merged
/// into the last.
const ITEMS_MAX: usize = 128;
const THOUGHTS_START: &str = "<think>";
const THOUGHTS_END: &str = "</think>";

impl Completion {
    /// Returns the text of the first choice, without the model's thoughts.
    pub fn text(&self) -> &str {
        self.choices.first().map_or("", Choice::answer)
    }

    /// Returns whether every choice has ended.
    pub fn is_finished(&self) -> bool {
        !self.choices.is_empty()
            && self
                .choices
                .iter()
                .all(|choice| choice.finish_reason.is_some())
    }

    /// Reads a whole answer or one event.
    pub fn read(&mut self, payload: &Payload) {
        for update in payload.choices() {
            self.update(update.index, |choice| {
                choice.read_message(update.addition(), update.finish_reason)
            });
        }
        if let Some((index, reason)) = payload.stop() {
            self.update(index, |choice| {
                choice.finish_reason = Some(reason.to_owned())
            });
        }

        let delta = payload.delta().and_then(Value::as_str).unwrap_or_default();
        let read_response = |choice: &mut Choice| choice.read_response(payload.response());
        match payload.kind() {
            "response.output_text.delta" => self.update(0, |choice| choice.text.push_str(delta)),
            "response.reasoning_text.delta" => {
                self.update(0, |choice| choice.reasoning.push_str(delta))
            }
            "response.output_item.done" => {
                self.update(0, |choice| choice.read_call(field(payload.json(), "item")))
            }
            "response.completed" | "response.incomplete" => self.update(0, read_response),
            _ if payload.whole_output().is_some() => self.update(0, read_response),
            _ => {}
        }
    }

    fn update(&mut self, index: u64, change: impl FnOnce(&mut Choice)) {
        let position = self
            .choices
            .iter()
            .position(|choice| choice.index == index)
            .unwrap_or(usize::MAX);
        if let Some(choice) = slot(&mut self.choices, position, || Choice {
            index,
            ..Choice::default()
        }) {
            change(choice);
        }
    }
}

impl Choice {
    /// Returns the text after the `<think>` block, which many servers leave in the output. The
    /// result is empty while the model is still reasoning.
    pub fn answer(&self) -> &str {
        let text = self.text.trim_start();
        if let Some(thoughts) = text.strip_prefix(THOUGHTS_START) {
            let answer = thoughts.split_once(THOUGHTS_END);
            return answer.map_or("", |(_, answer)| answer.trim_start());
        }
        if self.finish_reason.is_none() && THOUGHTS_START.starts_with(text) {
            return "";
        }

        // Some chat templates put the opening tag in the prompt, so only the closing tag appears
        // here. If both appear, the reply is merely talking about the tags.
        match text.split_once(THOUGHTS_END) {
            Some((thoughts, answer))
                if thoughts.ends_with('\n') && !thoughts.contains(THOUGHTS_START) =>
            {
                answer.trim_start()
            }
            _ => &self.text,
        }
    }

    fn read_message(&mut self, message: &Value, finish_reason: Option<&str>) {
        self.text += text(message, "content");
        self.text
            .extend(items(message, "content").map(|part| text(part, "text")));
        self.reasoning += field(message, "reasoning_content")
            .as_str()
            .unwrap_or(text(message, "reasoning"));

        for call in items(message, "tool_calls") {
            let position = field(call, "index")
                .as_u64()
                .and_then(|index| index.try_into().ok())
                .unwrap_or(usize::MAX);
            let Some(tool_call) = slot(&mut self.tool_calls, position, ToolCall::default) else {
                continue;
            };
            let function = field(call, "function");
            tool_call.id += text(call, "id");
            tool_call.name += text(function, "name");
            tool_call.arguments += text(function, "arguments");
        }

        if let Some(reason) = finish_reason {
            self.finish_reason = Some(reason.to_owned());
        }
    }

    /// Reads a whole response. After a stream it repeats the deltas, so it adds only what they did
    /// not contain.
    fn read_response(&mut self, response: &Value) {
        let joined = |kind: &str| -> String {
            let parts = items(response, "output").filter(|item| text(item, "type") == kind);
            parts
                .flat_map(|item| items(item, "content"))
                .map(|part| text(part, "text"))
                .collect()
        };

        for (streamed, whole) in [
            (&mut self.text, joined("message")),
            (&mut self.reasoning, joined("reasoning")),
        ] {
            *streamed += whole.strip_prefix(streamed.as_str()).unwrap_or(&whole);
        }
        for item in items(response, "output") {
            self.read_call(item);
        }

        let reason = if text(response, "status") == "incomplete" {
            "length"
        } else if self.tool_calls.is_empty() {
            "stop"
        } else {
            "tool_calls"
        };
        self.finish_reason = Some(reason.to_owned());
    }

    fn read_call(&mut self, item: &Value) {
        let [id, name, arguments] =
            ["call_id", "name", "arguments"].map(|name| text(item, name).to_owned());
        let call = ToolCall {
            id,
            name,
            arguments,
        };
        if text(item, "type") == "function_call"
            && !self.tool_calls.contains(&call)
            && let Some(tool_call) = slot(&mut self.tool_calls, usize::MAX, ToolCall::default)
        {
            tool_call.arguments.push_str(&call.arguments);
            *tool_call = ToolCall {
                arguments: std::mem::take(&mut tool_call.arguments),
                ..call
            };
        }
    }
}

/// Returns the item at `position`, or else a new last item.
fn slot<T>(list: &mut Vec<T>, position: usize, new: impl FnOnce() -> T) -> Option<&mut T> {
    if position >= list.len() && list.len() < ITEMS_MAX {
        list.push(new());
    }
    let last = list.len().checked_sub(1)?;
    list.get_mut(position.min(last))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(parts: &[Value]) -> Completion {
        let mut completion = Completion::default();
        for part in parts.iter() {
            completion.read(&part.clone().into());
        }
        completion
    }

    #[test]
    fn text_has_no_thoughts() {
        for (content, expected) in [
            ("<think>Maybe 69?</think>\n540", "540"),
            ("Maybe 69?\n</think>\n\n540", "540"),
            ("<think>Maybe 69", ""),
            ("<th", ""),
            ("It ends with </think>.", "It ends with </think>."),
            ("As in\n<think>\n</think>\n", "As in\n<think>\n</think>\n"),
        ] {
            let chunk = json!({ "choices": [{ "delta": { "content": content } }] });
            assert_eq!(read(&[chunk]).text(), expected);
        }
    }

    #[test]
    fn all_four_forms_of_an_answer_read_alike() {
        let call = json!({ "id": "c", "function": { "name": "f", "arguments": "{}" } });
        let message = json!({ "content": "ab", "tool_calls": [call] });
        let whole =
            read(&[json!({ "choices": [{ "message": message, "finish_reason": "tool_calls" }] })]);
        assert_eq!((whole.text(), whole.is_finished()), ("ab", true));

        let chunk = |delta: Value, end: Value| json!({ "choices": [{ "delta": delta, "finish_reason": end }] });
        let start = json!({ "index": 0, "id": "c", "function": { "name": "f", "arguments": "{" } });
        let rest = json!({ "index": 0, "function": { "arguments": "}" } });
        let chunks = [
            chunk(json!({ "content": "a" }), Value::Null),
            chunk(
                json!({ "content": "b", "tool_calls": [start] }),
                Value::Null,
            ),
            chunk(json!({ "tool_calls": [rest] }), json!("tool_calls")),
        ];
        assert_eq!(read(&chunks), whole);
        assert!(!read(&chunks[..2]).is_finished());

        let call =
            json!({ "type": "function_call", "call_id": "c", "name": "f", "arguments": "{}" });
        let response =
            json!({ "output": [{ "type": "message", "content": [{ "text": "ab" }] }, call] });
        let events = [
            json!({ "type": "response.output_text.delta", "delta": "ab" }),
            json!({ "type": "response.output_item.done", "item": call }),
            json!({ "type": "response.completed", "response": response }),
        ];
        assert_eq!(read(&events), whole);
        assert_eq!(read(&[response]), whole);
    }
}
