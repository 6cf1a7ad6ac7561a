//! Parses an OpenAI chat completion request and converts it to an agent's input.

use mesh30k_api::calls::AgentAddress;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::refusal::GatewayError;

/// Sampling options that are passed to the model unchanged.
const SAMPLING: [&str; 4] = ["temperature", "top_p", "stop", "seed"];

#[derive(Deserialize)]
pub(crate) struct ChatRequest {
    pub(super) model: AgentAddress,
    messages: Vec<Message>,
    max_tokens: Option<u32>,
    max_completion_tokens: Option<u32>,
    pub(super) stream: Option<bool>,
    #[serde(flatten)]
    options: Map<String, Value>,
}

#[derive(Deserialize)]
struct Message {
    role: String,
    content: Content,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "only text is supported: a string, or parts of type `text`")]
enum Content {
    Text(String),
    Parts(Vec<Part>),
}

#[derive(Deserialize)]
struct Part {
    text: String,
}

impl ChatRequest {
    pub(super) fn max_tokens(&self) -> Option<u32> {
        self.max_completion_tokens.or(self.max_tokens)
    }

    pub(super) fn streams_usage(&self) -> bool {
        self.option("stream_options").and_then(|options| options.get("include_usage")) == Some(&Value::Bool(true))
    }

    /// Validates the request and returns the task's input as JSON.
    pub(super) fn input(&self) -> Result<String, GatewayError> {
        self.check()?;
        let messages = ("messages", self.messages.iter().map(Message::plain).collect());
        let max_tokens = self.max_tokens().map(|most| ("max_tokens", json!(most)));
        let sampling = SAMPLING.into_iter().filter_map(|name| Some((name, self.option(name)?.clone())));
        Ok(sampling.chain(max_tokens).chain([messages]).collect::<Value>().to_string())
    }

    /// Rejects unsupported options, so that the caller does not pay for an answer in a format that it did not request.
    fn check(&self) -> Result<(), GatewayError> {
        if self.messages.is_empty() {
            return Err(GatewayError::invalid("`messages` is empty"));
        }
        let defaults = [
            ("n", json!(1)),
            ("tools", json!([])),
            ("functions", json!([])),
            ("logprobs", json!(false)),
            ("modalities", json!(["text"])),
            ("response_format", json!({ "type": "text" })),
        ];
        match defaults.iter().find(|(name, default)| self.option(name).is_some_and(|value| value != default)) {
            Some((name, _)) => {
                Err(GatewayError::invalid(format!("agents return a single plain-text answer; omit `{name}`")))
            }
            None => Ok(()),
        }
    }

    fn option(&self, name: &str) -> Option<&Value> {
        self.options.get(name).filter(|value| !value.is_null())
    }
}

impl Message {
    /// Returns the message in a form that all model servers accept: the content is one string, and the `developer` role
    /// becomes `system`.
    fn plain(&self) -> Value {
        let content = match &self.content {
            Content::Text(text) => text.clone(),
            Content::Parts(parts) => parts.iter().map(|part| part.text.as_str()).collect::<Vec<_>>().join("\n"),
        };
        json!({ "role": if self.role == "developer" { "system" } else { &self.role }, "content": content })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(content: &str, options: &str) -> Result<Value, String> {
        let body = format!(r#"{{"model":"m","messages":[{{"role":"developer","content":{content}}}]{options}}}"#);
        let request: ChatRequest = serde_json::from_str(&body).map_err(|error| error.to_string())?;
        Ok(request.input().map_err(|refusal| refusal.to_string())?.parse().unwrap())
    }

    #[test]
    fn input_has_only_text_and_sampling_options() {
        let parts = r#"[{"type":"text","text":"a"},{"type":"text","text":"b"}]"#;
        let options = r#","max_completion_tokens":5,"seed":7,"stop":null,"n":1,"tools":[],"user":"ana""#;
        let wanted = json!({ "messages": [{ "role": "system", "content": "a\nb" }], "max_tokens": 5, "seed": 7 });
        assert_eq!(input(parts, options), Ok(wanted));
    }

    #[test]
    fn unsupported_options_are_named_in_error() {
        assert!(input(r#""a""#, r#","n":2"#).unwrap_err().contains("`n`"));
        assert!(input(r#""a""#, r#","tools":[{}]"#).unwrap_err().contains("`tools`"));
        assert!(input(r#"[{"type":"image_url","image_url":{}}]"#, "").unwrap_err().contains("only text"));
    }
}
