//! Chat messages, and token estimates that need no tokenizer.

use std::sync::Arc;

use mesh30k_types::json::parse_untrusted;
use serde_json::{Value, json};

use super::error::ConversationError;

/// Tokens that a chat template adds to each message.
const MESSAGE_TOKENS: u32 = 5;
/// Assumed size of an image or a sound.
const MEDIA_TOKENS: u32 = 1_000;

/// A message in the OpenAI chat format. Clones share the content.
#[derive(Clone, Debug)]
pub(super) struct Message {
    /// It is kept as text, because a parsed value can take a hundred times its size.
    pub(super) json: Arc<str>,
    role: Arc<str>,
    has_tool_calls: bool,
    /// The estimate before calibration.
    pub(super) tokens: u32,
    /// The estimate for [`Self::without_tool_calls`], which is known without parsing.
    pub(super) tokens_without_calls: u32,
}

impl Message {
    pub(super) fn new(value: &Value) -> Self {
        let tokens = estimate_json(value).saturating_add(MESSAGE_TOKENS);
        let role = Arc::from(value["role"].as_str().unwrap_or_default());
        let has_tool_calls = value["tool_calls"]
            .as_array()
            .is_some_and(|calls| !calls.is_empty());
        let tokens_without_calls = if has_tool_calls {
            Self::of("assistant", &text_of(value)).tokens
        } else {
            tokens
        };
        Self {
            json: Arc::from(value.to_string()),
            role,
            has_tool_calls,
            tokens,
            tokens_without_calls,
        }
    }

    pub(super) fn value(&self) -> Result<Value, ConversationError> {
        parse_untrusted(self.json.as_bytes()).map_err(ConversationError::Message)
    }

    /// Returns only the text of an answer with tool calls.
    pub(super) fn without_tool_calls(&self) -> Result<Self, ConversationError> {
        Ok(Self::of("assistant", &text_of(&self.value()?)))
    }

    /// Returns the message with `preface` before its content. Many chat templates refuse two
    /// messages from the user in a row.
    pub(super) fn with_preface(&self, preface: &str) -> Result<Self, ConversationError> {
        let mut value = self.value()?;
        match value.get_mut("content") {
            Some(Value::String(text)) => text.insert_str(0, preface),
            Some(Value::Array(parts)) => {
                parts.insert(0, json!({ "type": "text", "text": preface }))
            }
            // The server refuses a message without content.
            _ => {}
        }
        Ok(Self {
            tokens: self.tokens.saturating_add(estimate(preface)),
            ..Self::new(&value)
        })
    }

    pub(super) fn of(role: &str, text: &str) -> Self {
        Self::new(&json!({ "role": role, "content": text }))
    }

    /// Returns an answer as later prompts contain it: without its reasoning.
    pub(super) fn of_answer(answer: &Value) -> Self {
        let content = answer["content"].as_str().unwrap_or_default();
        match answer.get("tool_calls") {
            Some(calls) => {
                Self::new(&json!({ "role": "assistant", "content": content, "tool_calls": calls }))
            }
            None => Self::of("assistant", content),
        }
    }

    pub(super) fn is_from(&self, role: &str) -> bool {
        &*self.role == role
    }

    pub(super) const fn has_tool_calls(&self) -> bool {
        self.has_tool_calls
    }

    /// Returns the message as one paragraph of a script, including its tool calls.
    pub(super) fn to_line(&self) -> Result<String, ConversationError> {
        let message = self.value()?;

        let mut calls = String::new();
        for call in message["tool_calls"].as_array().into_iter().flatten() {
            let name = call["function"]["name"].as_str().unwrap_or_default();
            let arguments = call["function"]["arguments"].as_str().unwrap_or_default();
            calls += &format!(" [calls {name} {arguments}]");
        }
        Ok(format!("{}: {}{calls}\n", self.role, text_of(&message)))
    }
}

/// Returns the text of a message, whose content is a string or a list of parts.
pub(super) fn text_of(message: &Value) -> String {
    match &message["content"] {
        Value::Array(parts) => parts
            .iter()
            .filter_map(|part| part["text"].as_str())
            .collect::<Vec<_>>()
            .join("\n"),
        content => content.as_str().unwrap_or_default().to_owned(),
    }
}

/// Estimates the tokens in a text. The estimate of a text is at most the sum of the estimates of
/// its parts.
pub(super) fn estimate(text: &str) -> u32 {
    u32::try_from(text.chars().map(quarter_tokens).sum::<usize>().div_ceil(4)).unwrap_or(u32::MAX)
}

/// Estimates the tokens in a message or a list of tools. The parser limits the depth of the
/// recursion.
pub(super) fn estimate_json(value: &Value) -> u32 {
    match value {
        Value::String(text) => estimate(text),
        Value::Array(items) => items.iter().map(estimate_json).fold(0, u32::saturating_add),
        Value::Object(fields) => fields
            .iter()
            .map(estimate_field)
            .fold(0, u32::saturating_add),
        Value::Null => 0,
        Value::Bool(_) | Value::Number(_) => 1,
    }
}

fn estimate_field((name, value): (&String, &Value)) -> u32 {
    match name.as_str() {
        "role" | "content" if !value.is_object() => estimate_json(value),
        "image_url" | "input_audio" => MEDIA_TOKENS,
        _ => estimate_json(value)
            .saturating_add(estimate(name))
            .saturating_add(2),
    }
}

/// Returns the longest start of `text` whose estimate is at most `tokens`.
pub(super) fn clip(text: &str, tokens: u32) -> &str {
    let mut quarters = 0;
    let end = text.char_indices().find(|(_, letter)| {
        quarters += quarter_tokens(*letter);
        quarters.div_ceil(4) > tokens as usize
    });
    end.and_then(|(end, _)| text.get(..end)).unwrap_or(text)
}

/// English has about four letters per token. Numbers, code and other scripts are much denser.
const fn quarter_tokens(letter: char) -> usize {
    match letter {
        'a'..='z' | ' ' => 1,
        'A'..='Z' => 2,
        _ if letter.is_ascii() => 4,
        _ => 2 * letter.len_utf8(),
    }
}
