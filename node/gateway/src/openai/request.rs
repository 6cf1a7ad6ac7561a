//! A request for a chat completion, and what an agent is given of it.

use mesh30k_core::attached::AgentName;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::refusal::Refusal;

/// Options that reach the model as they are.
const SAMPLING: [&str; 4] = ["temperature", "top_p", "stop", "seed"];

#[derive(Deserialize)]
pub(crate) struct ChatRequest {
    pub(super) model: AgentName,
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
#[serde(untagged, expecting = "only text is taken: a string, or parts of type `text`")]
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

    /// The input of the task.
    pub(super) fn input(&self) -> Result<String, Refusal> {
        self.check()?;
        let messages = ("messages", self.messages.iter().map(Message::plain).collect());
        let max_tokens = self.max_tokens().map(|most| ("max_tokens", json!(most)));
        let sampling = SAMPLING.into_iter().filter_map(|name| Some((name, self.option(name)?.clone())));
        Ok(sampling.chain(max_tokens).chain([messages]).collect::<Value>().to_string())
    }

    /// Nobody is to pay for an answer of another form than they asked for.
    fn check(&self) -> Result<(), Refusal> {
        if self.messages.is_empty() {
            return Err(Refusal::invalid("`messages` is empty"));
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
            Some((name, _)) => Err(Refusal::invalid(format!("agents answer with one plain text; leave out `{name}`"))),
            None => Ok(()),
        }
    }

    fn option(&self, name: &str) -> Option<&Value> {
        self.options.get(name).filter(|value| !value.is_null())
    }
}

impl Message {
    /// In the form that every model server knows.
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
    fn an_agent_is_given_text_and_sampling_and_nothing_else() {
        let parts = r#"[{"type":"text","text":"a"},{"type":"text","text":"b"}]"#;
        let options = r#","max_completion_tokens":5,"seed":7,"stop":null,"n":1,"tools":[],"user":"ana""#;
        let wanted = json!({ "messages": [{ "role": "system", "content": "a\nb" }], "max_tokens": 5, "seed": 7 });
        assert_eq!(input(parts, options), Ok(wanted));
    }

    #[test]
    fn what_can_not_be_delivered_is_refused_by_name() {
        assert!(input(r#""a""#, r#","n":2"#).unwrap_err().contains("`n`"));
        assert!(input(r#""a""#, r#","tools":[{}]"#).unwrap_err().contains("`tools`"));
        assert!(input(r#"[{"type":"image_url","image_url":{}}]"#, "").unwrap_err().contains("only text"));
    }
}
