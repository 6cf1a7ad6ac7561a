//! Language model backend, for any server that implements the OpenAI chat completions API.

use std::io::{BufRead, BufReader};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use mesh30k_api::work::DoneRequest;
use mesh30k_client::bypass_proxy_if_local;
use mesh30k_tasks_core::attached::{OUTPUT_BYTES_MAX, Offer};
use serde_json::{Value, json};

use super::attempt::{Answer, Attempt, Backend, permanent_failure, retryable_failure, text_of};

/// Default addresses of Ollama, llama.cpp and vLLM.
const DEFAULT_SERVERS: [&str; 3] = ["http://127.0.0.1:11434", "http://127.0.0.1:8080", "http://127.0.0.1:8000"];
const FIND_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of tokens in a response.
const TOKENS_MAX: u64 = 4_096;
/// Maximum size of a response stream. Each token is wrapped in a few hundred bytes of JSON.
const STREAM_BYTES_MAX: u64 = 8 << 20;
/// The only parameters that a requester may set, apart from `messages` and `max_tokens`.
const SETTINGS: [&str; 4] = ["temperature", "top_p", "stop", "seed"];

#[derive(Clone)]
pub(super) struct Model {
    pub(super) server: String,
    id: String,
    http: ureq::Agent,
}

impl Model {
    /// Looks for the model on `server`, or on the default servers if none is given.
    pub(super) fn find(wanted: &str, server: Option<&str>, timeout: Duration) -> Result<Self> {
        let servers =
            server.map_or(DEFAULT_SERVERS.to_vec(), |url| vec![url.trim_end_matches('/').trim_end_matches("/v1")]);
        let mut others = Vec::new();
        for server in &servers {
            let listed = http(server, FIND_TIMEOUT).get(format!("{server}/v1/models")).call();
            let listed: Value = listed.and_then(|mut answer| answer.body_mut().read_json()).unwrap_or_default();
            for id in listed["data"].as_array().into_iter().flatten().filter_map(|model| model["id"].as_str()) {
                if id == wanted || short_name(id).eq_ignore_ascii_case(short_name(wanted)) {
                    return Ok(Self { server: (*server).to_owned(), id: id.to_owned(), http: http(server, timeout) });
                }
                others.push(short_name(id).to_owned());
            }
        }
        if others.is_empty() {
            bail!("found no model server at {}; start one, or pass its URL with --server", servers.join(", "));
        }
        bail!("model {wanted} not found; available models: {}", others.join(", "))
    }

    /// Builds the chat request from text content only. Forwarding image URLs would allow server-side request forgery
    /// (SSRF).
    fn request(&self, input: &str) -> Value {
        let chat = serde_json::from_str::<Value>(input).ok().filter(|chat| chat["messages"].is_array());
        let chat = chat.unwrap_or_else(|| json!({ "messages": [{ "role": "user", "content": input }] }));
        let messages = chat["messages"].as_array().into_iter().flatten().map(|message| {
            let parts = message["content"].as_array().into_iter().flatten().filter_map(|part| part["text"].as_str());
            let content: String = message["content"].as_str().into_iter().chain(parts).collect();
            json!({ "role": message["role"], "content": content })
        });
        let mut request = json!({
            "model": self.id,
            "messages": messages.collect::<Vec<_>>(),
            "max_tokens": chat["max_tokens"].as_u64().unwrap_or(TOKENS_MAX).clamp(1, TOKENS_MAX),
            // Streaming allows cancellation: the server stops generating when the stream is closed.
            "stream": true,
            "stream_options": { "include_usage": true },
        });
        for setting in SETTINGS.into_iter().filter(|setting| !chat[*setting].is_null()) {
            request[setting] = chat[setting].clone();
        }
        request
    }

    fn complete(&self, request: &Value, attempt: &Attempt) -> Answer {
        match self.http.post(format!("{}/v1/chat/completions", self.server)).send_json(request) {
            Ok(answer) => read_stream(BufReader::new(answer.into_body().into_reader()), attempt),
            Err(ureq::Error::StatusCode(400)) => {
                Err(permanent_failure("the model server rejected the input (HTTP 400); it may be too long"))
            }
            Err(error) => Err(retryable_failure(format!("the model server failed: {error}"))),
        }
    }
}

impl Backend for Model {
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        let (sender, answers) = sync_channel(1);
        let (model, request, shared) = (self.clone(), self.request(text_of(offer)?), attempt.clone());
        thread::spawn(move || sender.send(model.complete(&request, &shared)));
        attempt.wait(&answers)?
    }
}

/// Strips the directory, `.gguf` and `:latest` from a model name.
pub(super) fn short_name(id: &str) -> &str {
    id.rsplit('/').next().unwrap_or(id).trim_end_matches(".gguf").trim_end_matches(":latest")
}

fn http(server: &str, timeout: Duration) -> ureq::Agent {
    bypass_proxy_if_local(server, ureq::Agent::config_builder()).timeout_global(Some(timeout)).build().into()
}

fn read_stream(stream: impl BufRead, attempt: &Attempt) -> Answer {
    let mut done = DoneRequest { output: Vec::new(), usage: None };
    let mut is_stream = false;
    for line in stream.take(STREAM_BYTES_MAX).lines().map_while(Result::ok) {
        let Some(data) = line.strip_prefix("data:").map(str::trim) else { continue };
        is_stream = true;
        if data == "[DONE]" {
            return if done.output.is_empty() {
                Err(retryable_failure("the model returned an empty response"))
            } else {
                Ok(done)
            };
        }
        let chunk: Value = serde_json::from_str(data).unwrap_or_default();
        done.output.extend(chunk["choices"][0]["delta"]["content"].as_str().unwrap_or_default().bytes());
        done.usage = serde_json::from_value(chunk["usage"].clone()).ok().or(done.usage);
        if attempt.is_over() || done.output.len() > OUTPUT_BYTES_MAX || !chunk["error"].is_null() {
            break;
        }
    }
    Err(retryable_failure(if is_stream {
        "the model server's response is incomplete"
    } else {
        "the model server did not stream its response; streaming (server-sent events) is required"
    }))
}

#[cfg(test)]
mod tests {
    use mesh30k_ledger::types::SpanMs;

    use super::super::attempt::ask;
    use super::*;

    const WORD: &str = "data: {\"choices\":[{\"delta\":{\"content\":\"la\"}}]}\n\n";

    fn vanished() -> Model {
        let server = "http://127.0.0.1:1";
        Model { server: server.to_owned(), id: "own".to_owned(), http: http(server, FIND_TIMEOUT) }
    }

    #[test]
    fn accepts_only_complete_streams() {
        let attempt = Attempt::begin(SpanMs(60_000));
        let usage = "data: {\"choices\":[],\"usage\":{\"prompt_tokens\":3,\"completion_tokens\":2}}\n";
        let done = read_stream([WORD, WORD, usage, "data: [DONE]\n"].concat().as_bytes(), &attempt).unwrap();
        assert_eq!((done.output.as_slice(), done.usage.unwrap().completion_tokens), (b"lala".as_slice(), 2));
        for broken in [WORD.to_owned(), [WORD, "data: {\"error\":{}}\ndata: [DONE]\n"].concat()] {
            assert!(read_stream(broken.as_bytes(), &attempt).unwrap_err().retry);
        }
        assert!(read_stream(BufReader::new(std::io::repeat(b'a')), &attempt).is_err(), "for ever");
        assert!(matches!(ask(&vanished(), "hello", 60_000), Err((_, true))));
    }

    #[test]
    fn requester_cannot_set_model_or_image_urls() {
        let content = json!([{ "text": "hi" }, { "image_url": { "url": "http://10.0.0.1" } }]);
        let chat = json!({ "model": "other", "max_tokens": 99_999, "seed": 7, "messages": [{ "role": "user", "content": content }] });
        let mut plain = vanished().request("hi");
        plain["seed"] = json!(7);
        assert_eq!(vanished().request(&chat.to_string()), plain);
    }
}
