//! Conversions for Ollama, which can be kept from cutting a prompt only in some of its formats.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mesh30k_agents_core::Endpoint;
use mesh30k_types::json::parse_untrusted;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::payload::{field, items, text};

/// A short text that few prompts contain.
const CANARY: &str = "qzx";

/// The prompt of a request in the form of a chat completion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChatPrompt {
    messages: Vec<Value>,
    tools: Vec<Value>,
}

impl ChatPrompt {
    /// Converts the prompt of a request to `endpoint`. It omits parts that it does not know, so it
    /// is never longer than the original. Returns `None` if Ollama generates no text there.
    pub fn of(endpoint: Endpoint, request: &Value) -> Option<Self> {
        let mut prompt = Self::default();
        let tools = items(request, "tools");
        match endpoint {
            Endpoint::Chat => {
                prompt.messages.extend(items(request, "messages").cloned());
                prompt.tools.extend(tools.cloned());
            }
            Endpoint::Completions => {
                prompt.add("user", field(request, "prompt"));
                prompt.add("user", field(request, "suffix"));
            }
            Endpoint::Messages => {
                prompt.add("system", field(request, "system"));
                prompt.add("user", field(request, "messages"));
                prompt
                    .tools
                    .extend(tools.filter_map(|it| function(it, "input_schema")));
            }
            Endpoint::Responses => {
                prompt.add("system", field(request, "instructions"));
                prompt.add("user", field(request, "input"));
                prompt
                    .tools
                    .extend(tools.filter_map(|it| function(it, "parameters")));
            }
            _ => return None,
        }
        Some(prompt)
    }

    /// Returns a prompt that fits any context.
    pub fn shortest() -> Self {
        Self {
            messages: vec![message("user", "Hi")],
            tools: Vec::new(),
        }
    }

    /// Returns this prompt with a short exchange at the start of its conversation. Ollama drops the
    /// oldest messages first, so it shows that exchange to the model only if the rest fits.
    #[must_use]
    pub fn with_canary(&self) -> Self {
        let mut longer = self.clone();
        let is_system = |message: &&Value| text(message, "role") == "system";
        let start = self.messages.iter().take_while(is_system).count();
        // Some templates require alternating roles.
        let canary = [message("user", CANARY), message("assistant", CANARY)];
        longer.messages.splice(start..start, canary);
        longer
    }

    /// Returns whether `rendered` has a canary that cannot come from this prompt's own text.
    pub fn is_canary_in(&self, rendered: &str) -> bool {
        let mut parts = self.messages.iter().chain(&self.tools);
        rendered.contains(CANARY) && !parts.any(|part| part.to_string().contains(CANARY))
    }

    /// Returns a request to which Ollama answers with the prompt that the model would get. A
    /// version that ignores `_debug_render_only` generates one token, and counts that prompt.
    pub fn render_request(&self, model: &str) -> Vec<u8> {
        let request = json!({
            "model": model,
            "messages": self.messages,
            "tools": self.tools,
            "max_tokens": 1,
            "_debug_render_only": true,
        });
        request.to_string().into_bytes()
    }

    /// Adds the content of Anthropic's messages or of OpenAI's responses. The parser limits the depth
    /// of the recursion.
    fn add(&mut self, role: &str, content: &Value) {
        let part = match content {
            Value::String(text) => return self.add_text(role, text),
            Value::Array(parts) => {
                for part in parts {
                    self.add(role, part);
                }
                return;
            }
            Value::Object(_) => content,
            _ => return,
        };

        match text(part, "type") {
            "text" | "input_text" | "output_text" => self.add(role, field(part, "text")),
            "tool_result" => self.add("tool", field(part, "content")),
            "function_call_output" => self.add("tool", field(part, "output")),
            "tool_use" => self.add_call(part, &field(part, "input").to_string()),
            "function_call" => self.add_call(part, text(part, "arguments")),
            "input_image" => self.add_image(text(part, "image_url")),
            "image" => {
                let data = text(field(part, "source"), "data");
                self.add_image(&format!("data:;base64,{data}"));
            }
            "message" | "" => self.add(text(part, "role"), field(part, "content")),
            _ => {}
        }
    }

    fn add_text(&mut self, role: &str, addition: &str) {
        let last = self.messages.last_mut();
        let last = last.filter(|last| role != "tool" && text(last, "role") == role);
        match last.and_then(|last| last.get_mut("content")) {
            Some(Value::String(content)) => content.push_str(addition),
            _ => self.messages.push(message(role, addition)),
        }
    }

    fn add_call(&mut self, call: &Value, arguments: &str) {
        self.add_text("assistant", "");
        let function = json!({ "name": text(call, "name"), "arguments": arguments });
        let call = json!({ "type": "function", "function": function });
        if let Some(last) = self.messages.last_mut() {
            let calls = items(last, "tool_calls").cloned().chain([call]).collect();
            last["tool_calls"] = calls;
        }
    }

    fn add_image(&mut self, url: &str) {
        let part = json!({ "type": "image_url", "image_url": { "url": url } });
        self.messages
            .push(json!({ "role": "user", "content": [part] }));
    }
}

fn message(role: &str, content: &str) -> Value {
    json!({ "role": role, "content": content })
}

/// Converts a tool whose parameters are in the field `schema`.
fn function(tool: &Value, schema: &str) -> Option<Value> {
    let function = json!({
        "name": text(tool, "name"),
        "description": text(tool, "description"),
        "parameters": tool.get(schema)?,
    });
    Some(json!({ "type": "function", "function": function }))
}

/// Converts an answer of Ollama's `/api/embed` to that of OpenAI's `request`. Returns `None` if it
/// has no vectors, or the request's encoding is unknown.
pub fn embedding_list(request: &Value, answer: &[u8]) -> Option<Vec<u8>> {
    #[derive(Deserialize)]
    struct Embedded {
        embeddings: Vec<Vec<f32>>,
        #[serde(default)]
        prompt_eval_count: u64,
    }
    #[derive(Serialize)]
    #[serde(untagged)]
    enum Vector {
        Floats(Vec<f32>),
        Base64(String),
    }
    #[derive(Serialize)]
    #[serde(tag = "object", rename = "embedding")]
    struct Item {
        index: usize,
        embedding: Vector,
    }
    #[derive(Serialize)]
    #[serde(tag = "object", rename = "list")]
    struct List<'a> {
        data: Vec<Item>,
        model: &'a str,
        usage: Value,
    }

    let embedded: Embedded = parse_untrusted(answer).ok()?;
    let mut data = Vec::new();
    for (index, floats) in embedded.embeddings.into_iter().enumerate() {
        let embedding = match text(request, "encoding_format") {
            "" | "float" => Vector::Floats(floats),
            "base64" => {
                let bytes: Vec<u8> = floats.into_iter().flat_map(f32::to_le_bytes).collect();
                Vector::Base64(STANDARD.encode(bytes))
            }
            _ => return None,
        };
        data.push(Item { index, embedding });
    }
    if data.is_empty() {
        return None;
    }

    let tokens = embedded.prompt_eval_count;
    let list = List {
        data,
        model: text(request, "model"),
        usage: json!({ "prompt_tokens": tokens, "total_tokens": tokens }),
    };
    serde_json::to_vec(&list).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_api_gives_the_same_chat() {
        let call = json!({ "type": "function", "function": { "name": "ls", "arguments": "{}" } });
        let tool = json!({ "name": "ls", "description": "List", "parameters": {} });
        let chat = json!({
            "messages": [
                message("system", "Be brief."),
                message("user", "ab"),
                { "role": "assistant", "content": "", "tool_calls": [call] },
                message("tool", "a.txt"),
            ],
            "tools": [{ "type": "function", "function": tool }],
        });
        let anthropic = json!({
            "system": [{ "type": "text", "text": "Be brief." }],
            "messages": [
                { "role": "user", "content": [{ "type": "text", "text": "a" }, { "type": "text", "text": "b" }] },
                { "role": "assistant", "content": [{ "type": "tool_use", "name": "ls", "input": {} }] },
                { "role": "user", "content": [{ "type": "tool_result", "content": "a.txt" }] },
            ],
            "tools": [{ "name": "ls", "description": "List", "input_schema": {} }],
        });
        let responses = json!({
            "instructions": "Be brief.",
            "input": [
                { "role": "user", "content": [{ "type": "input_text", "text": "ab" }] },
                { "type": "function_call", "name": "ls", "arguments": "{}" },
                { "type": "function_call_output", "output": "a.txt" },
            ],
            "tools": [tool],
        });

        let expected = ChatPrompt::of(Endpoint::Chat, &chat);
        assert_eq!(ChatPrompt::of(Endpoint::Messages, &anthropic), expected);
        assert_eq!(ChatPrompt::of(Endpoint::Responses, &responses), expected);
        assert_eq!(
            ChatPrompt::of(Endpoint::Completions, &json!({ "prompt": "Hi" })),
            Some(ChatPrompt::shortest())
        );
        assert_eq!(
            expected.unwrap().with_canary().messages[1],
            message("user", CANARY)
        );
    }

    #[test]
    fn vectors_get_the_encoding_of_the_request() {
        for (encoding, expected) in [("float", json!([0.1])), ("base64", json!("zczMPQ=="))] {
            let request = json!({ "model": "m", "encoding_format": encoding });
            let list = embedding_list(&request, br#"{"embeddings":[[0.1]],"prompt_eval_count":3}"#);
            let list: Value = serde_json::from_slice(&list.unwrap()).unwrap();
            let item = json!({ "object": "embedding", "index": 0, "embedding": expected });
            let usage = json!({ "prompt_tokens": 3, "total_tokens": 3 });
            assert_eq!(
                list,
                json!({ "object": "list", "data": [item], "model": "m", "usage": usage })
            );
        }
    }
}
