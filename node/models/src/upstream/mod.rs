//! The client of a model server that implements the OpenAI API. The node uses it for the servers
//! that it runs, and `mesh30k agent attach --model` for those that an owner runs.
//!
//! A call with an endpoint is proxied: the request reaches the server with only `model` changed,
//! and the server's status and bytes go to the node as they arrive. Any other call is text in, text
//! out. Ollama needs more: a prompt that it would cut is refused, and a token limit gets the name
//! that it reads (`ollama`).

mod facts;
mod http;
mod lookup;
mod ollama;
mod stream_end;
mod text;

use std::collections::BTreeMap;

use mesh30k_agents_core::{Endpoint, Offer, OfferKind};
use mesh30k_api::work::{DoneRequest, FailRequest, text_of};
use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_models_core::calls::{Format, Head, ModelKind, Refusal, check_request, write_form};
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::json::{error_text, parse_untrusted};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

pub use self::facts::{Facts, OllamaPlace};
pub use self::http::API_KEY_VARIABLE;
pub(crate) use self::http::Address;
use self::http::{CHUNK_BYTES_MAX, Upstream, error_message};
pub use self::lookup::{Found, LookupError};
use self::lookup::{RERANKER_STATUS, check_place};
use self::text::{Text, has_token_limit};

/// Maximum number of tokens in the answer to a trial, so that a slow or thinking model attaches
/// quickly.
const TRIAL_TOKENS_MAX: u32 = 64;
const BAD_REQUEST: Head = Head {
    status: 400,
    format: Format::Json,
};
/// OpenAI's error code for a prompt that is too long.
const TOO_LONG_CODE: &str = "context_length_exceeded";

/// What llama.cpp says, with status 500, about an input that exceeds an encoder's context.
const INPUT_TOO_LARGE: &str = " is too large to process";
/// What it says, with the same status, when its KV cache overflows.
const CACHE_FULL: &str = "Context size has been exceeded";

/// One call of an agent, as the client of its model server sees it.
pub trait Call: Sync {
    /// Returns how long the server may be silent.
    fn limit(&self) -> SpanMs;

    /// Returns whether the requester has given up.
    fn is_over(&self) -> bool;

    /// Sends the next part of the answer, and blocks until there is room for more. Only the first
    /// part has a `head`.
    ///
    /// # Errors
    /// Fails if the requester has gone.
    fn send(&self, head: Option<Head>, bytes: &[u8]) -> Result<(), FailRequest>;
}

/// A call with this time limit, whose answer nobody reads.
struct Probe(SpanMs);

impl Call for Probe {
    fn limit(&self) -> SpanMs {
        self.0
    }

    fn is_over(&self) -> bool {
        false
    }

    fn send(&self, _: Option<Head>, _: &[u8]) -> Result<(), FailRequest> {
        Ok(())
    }
}

/// One model on a server.
pub struct Model {
    /// The server's name for the model.
    id: String,
    /// `None` if the server does not say.
    kind: Option<ModelKind>,
    is_llama_cpp: bool,
    ollama: Option<OllamaPlace>,
    upstream: Upstream,
}

impl Model {
    /// Returns a client for a model that was found.
    pub fn new(found: Found) -> Self {
        let is_llama_cpp = found.is_llama_cpp();
        Self {
            id: found.id,
            kind: found.facts.kind,
            is_llama_cpp,
            ollama: found.facts.ollama,
            upstream: Upstream::new(found.address),
        }
    }

    /// Answers a call. Blocks.
    ///
    /// # Errors
    /// Fails if the server does not answer, or refuses a call that has no endpoint.
    pub fn answer(&self, offer: &Offer, call: &dyn Call) -> Result<DoneRequest, FailRequest> {
        // The model's name may have been given to a cloud model since it was attached.
        check_place(&self.id, self.ollama)
            .map_err(|error| FailRequest::retryable(error.to_string()))?;

        let text = match (offer.endpoint, offer.kind) {
            (Some(endpoint), _) => return self.proxy(endpoint, &offer.input, call),
            (None, OfferKind::Trial) => self.trial(offer, call)?,
            (None, OfferKind::Task) => self.chat(offer, call)?,
        };
        Ok(DoneRequest {
            usage: text.usage,
            ..DoneRequest::new(text.content.into_bytes())
        })
    }

    const fn is_ollama(&self) -> bool {
        self.ollama.is_some()
    }

    /// Returns the monotonic time at which the model last produced a part of any answer.
    pub(crate) fn last_output(&self) -> TimeMs {
        self.upstream.last_output()
    }

    /// Sends the smallest request that runs the model. Returns whether that request and all others
    /// got nothing for `limit`. Blocks.
    pub(crate) fn is_silent_for(&self, limit: SpanMs) -> bool {
        let (endpoint, request) = match self.kind {
            Some(ModelKind::Chat) | None => (
                Endpoint::Chat,
                json!({ "messages": [{ "role": "user", "content": "Hi" }], "max_tokens": 1 }),
            ),
            Some(ModelKind::Embedding) => (Endpoint::Embeddings, json!({ "input": "Hi" })),
            Some(ModelKind::Reranker) => (
                Endpoint::Rerank,
                json!({ "query": "Hi", "documents": ["Hi"] }),
            ),
        };

        let begun = monotonic();
        let answer = self.proxy(endpoint, request.to_string().as_bytes(), &Probe(limit));
        let has_timed_out = answer.is_err() && monotonic().since_ms(begun) >= limit.0;
        has_timed_out && self.last_output() < begun
    }

    /// Returns the body for the server: `request` with the server's name for the model, and with
    /// `overrides`.
    ///
    /// The gateway has checked the request already, but a hostile requester does not use the
    /// gateway.
    fn body(
        &self,
        endpoint: Endpoint,
        request: &[u8],
        overrides: &[(&str, Value)],
    ) -> Result<Vec<u8>, Refusal> {
        let invalid = |error: serde_json::Error| Refusal {
            message: format!("the request is not a JSON object: {}", error_text(&error)),
            param: None,
        };

        // Nested values keep their bytes, because the order of a schema's properties changes the
        // answer.
        let mut fields: BTreeMap<String, Box<RawValue>> =
            serde_json::from_slice(request).map_err(invalid)?;
        for (name, value) in overrides.iter().chain([&("model", json!(self.id))]) {
            fields.insert((*name).to_owned(), to_raw_value(value).map_err(invalid)?);
        }

        if self.is_ollama()
            && let Some(limit) = ollama::token_limit(endpoint, &fields)
        {
            let limit = to_raw_value(&limit).map_err(invalid)?;
            fields.insert(ollama::LIMIT_FIELD.to_owned(), limit);
        }

        if let Some(kind) = self.kind {
            self.check_kind(kind, endpoint)?;
        }

        // llama.cpp would answer vLLM's form with status 200 and no tokens.
        if endpoint == Endpoint::Tokenize
            && self.is_llama_cpp
            && fields.contains_key("prompt")
            && !fields.contains_key("content")
        {
            return Err(Refusal {
                message: format!(
                    "{} runs on llama.cpp, which ignores `prompt` here; send the text as `content`",
                    self.id
                ),
                param: Some("prompt".into()),
            });
        }

        // llama.cpp also takes `content`.
        let mut inputs = ["input", "content"]
            .into_iter()
            .filter_map(|name| fields.get(name));
        if endpoint == Endpoint::Embeddings && inputs.any(|input| has_token_ids(input)) {
            let message = format!(
                "`input` has token ids, which may come from another model's tokeniser; send text \
                 to {} instead. In LangChain, set check_embedding_ctx_length=False",
                self.id
            );
            return Err(Refusal {
                message,
                param: Some("input".into()),
            });
        }

        let body = serde_json::to_vec(&fields).map_err(invalid)?;
        check_request(endpoint, &body)?;
        if endpoint.info().is_form {
            write_form(&body)
        } else {
            Ok(body)
        }
    }

    fn check_kind(&self, kind: ModelKind, endpoint: Endpoint) -> Result<(), Refusal> {
        kind.check(&self.id, endpoint).map_err(|wrong| Refusal {
            message: wrong.to_string(),
            param: Some("model".into()),
        })
    }

    /// Returns whether llama.cpp runs as a reranker now. It would then answer a request for
    /// embeddings with status 200, and with zeros or stray bytes. `self.kind` cannot rule that out,
    /// because the server may have slept or restarted.
    fn is_reranker_now(&self, call: &dyn Call) -> Result<bool, FailRequest> {
        let request = json!({ "model": self.id }).to_string();
        let mut status = None;
        self.upstream.post(
            Endpoint::Rerank,
            request.as_bytes(),
            call,
            &mut |head, _| {
                status = Some(head.status);
                Ok(())
            },
        )?;
        match status {
            Some(503) => Err(FailRequest::retryable(
                "the model server is not ready (HTTP 503)",
            )),
            status => Ok(status == Some(RERANKER_STATUS)),
        }
    }

    fn proxy(
        &self,
        endpoint: Endpoint,
        request: &[u8],
        call: &dyn Call,
    ) -> Result<DoneRequest, FailRequest> {
        let mut body = self.body(endpoint, request, &[]);
        if body.is_ok()
            && endpoint == Endpoint::Embeddings
            && self.is_llama_cpp
            && self.is_reranker_now(call)?
        {
            body = self.check_kind(ModelKind::Reranker, endpoint).and(body);
        }

        let body = match body {
            Ok(body) => body,
            Err(refusal) => return send_whole(call, BAD_REQUEST, &error_body(&refusal, None)),
        };

        if let Some(refusal) = self.refusal_of_cut(endpoint, &body, call)? {
            return send_whole(
                call,
                BAD_REQUEST,
                &error_body(&refusal, Some(TOO_LONG_CODE)),
            );
        }
        if endpoint == Endpoint::Embeddings
            && self.is_ollama()
            && let Some((head, answer)) = self.embed_whole(&body, call)?
        {
            return send_whole(call, head, &answer);
        }

        let mut is_first = true;
        let mut sink = |head: Head, bytes: &[u8]| {
            if !std::mem::take(&mut is_first) {
                return call.send(None, bytes);
            }
            // With status 500, clients would retry, and the mesh would blame the server.
            match (head.status == 500)
                .then(|| self.too_long(&error_message(bytes)))
                .flatten()
            {
                Some(refusal) => call.send(
                    Some(BAD_REQUEST),
                    &error_body(&refusal, Some(TOO_LONG_CODE)),
                ),
                None => call.send(Some(head), bytes),
            }
        };

        self.upstream.post(endpoint, &body, call, &mut sink)?;
        Ok(DoneRequest::new(Vec::new()))
    }

    /// Rewords llama.cpp's errors for a request that is too long. Its own advice is meant for the
    /// server's owner.
    fn too_long(&self, error: &str) -> Option<Refusal> {
        let message = if let Some((input, advice)) = error.split_once(INPUT_TOO_LARGE) {
            let limit: String = advice.chars().filter(char::is_ascii_digit).collect();
            format!(
                "an {input} exceeds the model's context of {limit} tokens; split the text into \
                 shorter ones"
            )
        } else if self.kind == Some(ModelKind::Chat) && error.starts_with(CACHE_FULL) {
            // The node runs this server, and admits requests by their tokens. So no other request
            // is the cause.
            "the prompts and choices of this request do not fit into the model's cache together; \
             send them as separate requests"
                .to_owned()
        } else {
            return None;
        };
        Some(Refusal {
            message,
            param: None,
        })
    }

    /// Answers a plain question, or a JSON object with `messages`.
    fn chat(&self, offer: &Offer, call: &dyn Call) -> Result<Text, FailRequest> {
        let input = text_of(offer)?;
        let is_request =
            parse_untrusted::<Value>(input.as_bytes()).is_ok_and(|it| it["messages"].is_array());
        let request = if is_request {
            input.to_owned()
        } else {
            json!({ "messages": [{ "role": "user", "content": input }] }).to_string()
        };

        // A stream shows whether the server has stalled.
        let mut overrides = vec![
            ("stream", json!(true)),
            ("stream_options", json!({ "include_usage": true })),
        ];
        if offer.kind == OfferKind::Trial {
            overrides.push(("max_tokens", json!(TRIAL_TOKENS_MAX)));
        }

        let text = self.ask(Endpoint::Chat, &request, &overrides, call)?;
        if text.is_cut_off && offer.kind == OfferKind::Task && !has_token_limit(&request) {
            return Err(FailRequest::permanent(
                "the answer was cut off by the model's context size or its server's limit; \
                 shorten the input, or ask for a shorter answer",
            ));
        }
        let Some((status, message)) = &text.error else {
            return Ok(text);
        };

        // llama.cpp answers 500 to many requests that it cannot handle, such as an image for a text
        // model.
        if matches!(status, 400 | 413 | 422) || (*status == 500 && is_request) {
            return Err(FailRequest::permanent(format!(
                "the model server refused the input (HTTP {status}): {message}"
            )));
        }
        Err(FailRequest::retryable(format!(
            "the model server failed (HTTP {status}): {message}"
        )))
    }

    fn ask(
        &self,
        endpoint: Endpoint,
        request: &str,
        overrides: &[(&str, Value)],
        call: &dyn Call,
    ) -> Result<Text, FailRequest> {
        let body = self
            .body(endpoint, request.as_bytes(), overrides)
            .map_err(|it| FailRequest::permanent(it.message))?;
        if let Some(refusal) = self.refusal_of_cut(endpoint, &body, call)? {
            return Err(FailRequest::permanent(refusal.message));
        }

        let mut text = Text::default();
        self.upstream
            .post(endpoint, &body, call, &mut |head, bytes| {
                text.feed(head, bytes)
            })?;
        Ok(text.finish())
    }

    /// Runs a trial request, which shows that the server works. If the server does not state its
    /// kind and chat fails, embeddings are tried too.
    fn trial(&self, offer: &Offer, call: &dyn Call) -> Result<Text, FailRequest> {
        let input = text_of(offer)?;
        let embed = || self.try_endpoint(Endpoint::Embeddings, &json!({ "input": input }), call);
        let mut text = match self.kind {
            Some(ModelKind::Chat) => self.chat(offer, call)?,
            Some(ModelKind::Embedding) => embed()?,
            Some(ModelKind::Reranker) => {
                let mut text = self.try_endpoint(
                    Endpoint::Rerank,
                    &json!({ "query": input, "documents": [input] }),
                    call,
                )?;
                text.content = "(a score)".to_owned();
                text
            }
            None => {
                let or_embedding = |failure| {
                    embed()
                        .ok()
                        .filter(|text| text.dimensions.is_some())
                        .ok_or(failure)
                };
                self.chat(offer, call).or_else(or_embedding)?
            }
        };

        if text.is_zero {
            return Err(FailRequest::retryable(
                "the model server answers with a vector of zeros; check its pooling",
            ));
        }

        if let Some(dimensions) = text.dimensions {
            text.content = format!("(an embedding with {dimensions} dimensions)");
        } else if text.content.is_empty() && text.has_reasoning {
            text.content = "(the model was still thinking)".to_owned();
        }
        Ok(text)
    }

    fn try_endpoint(
        &self,
        endpoint: Endpoint,
        request: &Value,
        call: &dyn Call,
    ) -> Result<Text, FailRequest> {
        let text = self.ask(endpoint, &request.to_string(), &[], call)?;
        match &text.error {
            Some((status, message)) => Err(FailRequest::retryable(format!(
                "the model server failed (HTTP {status}): {message}"
            ))),
            None => Ok(text),
        }
    }
}

/// Sends a complete answer that is not the server's own.
fn send_whole(call: &dyn Call, head: Head, answer: &[u8]) -> Result<DoneRequest, FailRequest> {
    let mut head = Some(head);
    for bytes in answer.chunks(CHUNK_BYTES_MAX) {
        call.send(head.take(), bytes)?;
    }
    Ok(DoneRequest::new(Vec::new()))
}

/// Returns whether the `input` of an embedding request is, or contains, a list of numbers.
fn has_token_ids(input: &RawValue) -> bool {
    let is_id_or_list = |item: &Value| item.is_number() || item.is_array();
    parse_untrusted::<Vec<Value>>(input.get().as_bytes())
        .is_ok_and(|items| items.iter().any(is_id_or_list))
}

fn error_body(Refusal { message, param }: &Refusal, code: Option<&str>) -> Vec<u8> {
    let error = json!({ "message": message, "type": "invalid_request_error", "param": param, "code": code });
    json!({ "error": error }).to_string().into_bytes()
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::net::TcpListener;
    use std::thread;

    use mesh30k_ledger::types::Hash;
    use parking_lot::Mutex;

    use super::*;

    /// Starts a server that answers each request with the status and the body that `answer` returns
    /// for its path.
    pub(crate) fn fake_server(answer: impl Fn(&str) -> (u16, Value) + Send + 'static) -> Address {
        reading_server(move |path, _| answer(path))
    }

    /// Like [`fake_server`], but `answer` also gets the request's body.
    fn reading_server(answer: impl Fn(&str, Value) -> (u16, Value) + Send + 'static) -> Address {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = Address::new(&listener.local_addr().unwrap().to_string(), None);
        #[allow(clippy::disallowed_methods, reason = "a thread of a test")]
        thread::spawn(move || {
            for stream in listener.incoming() {
                let mut reader = BufReader::new(stream.unwrap());
                let lines = reader
                    .by_ref()
                    .lines()
                    .map(|line| line.unwrap().to_lowercase());
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let length = head
                    .iter()
                    .find_map(|line| line.strip_prefix("content-length: "));
                let mut request =
                    vec![0; length.map_or(0, |digits| digits.parse::<usize>().unwrap())];
                reader.read_exact(&mut request).unwrap();
                let (status, body) = answer(
                    head[0].split(' ').nth(1).unwrap(),
                    serde_json::from_slice(&request).unwrap_or_default(),
                );
                let body = body.to_string();
                let fields = format!(
                    "content-type: application/json\r\ncontent-length: {}",
                    body.len()
                );
                let response =
                    format!("HTTP/1.1 {status} X\r\nconnection: close\r\n{fields}\r\n\r\n{body}");
                reader.get_mut().write_all(response.as_bytes()).unwrap();
            }
        });
        address
    }

    /// Keeps the status of the answer.
    #[derive(Default)]
    struct Patient(Mutex<Option<u16>>);

    impl Call for Patient {
        fn limit(&self) -> SpanMs {
            SpanMs(60_000)
        }

        fn is_over(&self) -> bool {
            false
        }

        fn send(&self, head: Option<Head>, _: &[u8]) -> Result<(), FailRequest> {
            if let Some(head) = head {
                *self.0.lock() = Some(head.status);
            }
            Ok(())
        }
    }

    fn vanished() -> Model {
        let upstream = Upstream::new(Address::new("127.0.0.1:1", None));
        Model {
            id: "own".to_owned(),
            kind: None,
            is_llama_cpp: true,
            ollama: None,
            upstream,
        }
    }

    #[test]
    fn server_is_silent_only_if_it_answers_no_request() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = Address::new(&listener.local_addr().unwrap().to_string(), None);
        let model = Model {
            upstream: Upstream::new(address),
            ..vanished()
        };
        // The server leaves the probe in its queue, and answers another request.
        let _connections = thread::scope(|scope| {
            let probe = scope.spawn(|| model.is_silent_for(SpanMs(2_000)));
            let queued = listener.accept().unwrap();
            let other = scope.spawn(|| model.is_silent_for(SpanMs(60_000)));
            let (mut answered, _) = listener.accept().unwrap();
            answered.read_exact(&mut [0]).unwrap();
            answered
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 2\r\n\r\n{}")
                .unwrap();
            assert!(!other.join().unwrap());
            assert!(!probe.join().unwrap());
            (queued, answered)
        });

        assert!(model.is_silent_for(SpanMs(100)));
        assert!(!vanished().is_silent_for(SpanMs(60_000)));
    }

    fn is_retryable(model: &Model, input: &str) -> bool {
        model
            .answer(
                &Offer::new(OfferKind::Task, Hash::ZERO, input.into()),
                &Patient::default(),
            )
            .unwrap_err()
            .retry
    }

    #[test]
    fn embedding_model_gets_only_text_to_embed() {
        let model = Model {
            kind: Some(ModelKind::Embedding),
            ..vanished()
        };
        let refusal = |endpoint, request: &str| {
            model
                .body(endpoint, request.as_bytes(), &[])
                .err()
                .map(|it| it.message)
        };
        assert_eq!(
            refusal(Endpoint::Embeddings, r#"{"input":["1","[2]"]}"#),
            None
        );
        for ids in [r#"{"input":[1,2]}"#, r#"{"input":["a",[1]]}"#] {
            assert!(
                refusal(Endpoint::Embeddings, ids)
                    .unwrap()
                    .contains("token ids"),
                "{ids}"
            );
        }
        assert!(
            refusal(Endpoint::Rerank, "{}")
                .unwrap()
                .contains("needs a reranker")
        );
        assert!(!is_retryable(&model, "hello"));
    }

    #[test]
    fn server_of_an_unknown_kind_gets_no_token_ids() {
        let body = vanished().body(Endpoint::Embeddings, br#"{"input":[[1,2]]}"#, &[]);
        assert!(body.unwrap_err().message.contains("token ids"));
    }

    /// Starts a stand-in for Ollama with a context of 100 words. Its template shows the last `shown`
    /// messages. Only with `can_render` does it know `_debug_render_only`.
    fn ollama(can_render: bool, shown: usize) -> Model {
        let address = reading_server(move |path, request| {
            if path == "/api/embed" && request["truncate"] == false {
                return (
                    400,
                    json!({ "error": "the input length exceeds the context length" }),
                );
            }

            let messages = request["messages"].as_array().into_iter().flatten();
            let mut words = Vec::new();
            for message in messages.rev().take(shown) {
                let more = Vec::from_iter(message["content"].as_str().unwrap().split_whitespace());
                if !words.is_empty() && words.len() + more.len() > 100 {
                    break;
                }
                words.extend(more.into_iter().rev().take(100));
            }
            if can_render && request["_debug_render_only"] == true {
                return (
                    200,
                    json!({ "_debug_info": { "rendered_template": words.join(" ") } }),
                );
            }
            (
                200,
                json!({ "choices": [], "usage": { "prompt_tokens": words.len() } }),
            )
        });
        Model {
            is_llama_cpp: false,
            ollama: Some(OllamaPlace::Local),
            upstream: Upstream::new(address),
            ..vanished()
        }
    }

    fn status_of(model: &Model, endpoint: Endpoint, request: &Value) -> u16 {
        let call = Patient::default();
        let outcome = model.proxy(endpoint, request.to_string().as_bytes(), &call);
        assert!(outcome.is_ok());
        call.0.into_inner().unwrap()
    }

    #[test]
    fn prompt_is_refused_exactly_if_ollama_would_cut_it() {
        // By its length, each word would be taken for many tokens.
        let text = |words: usize| format!("{} ", "a".repeat(50)).repeat(words);
        let talk = |words: usize| {
            json!([
                { "role": "user", "content": text(words - 2) },
                { "role": "assistant", "content": "Yes?" },
                { "role": "user", "content": "Why?" },
            ])
        };
        for model in [true, false].map(|can_render| ollama(can_render, usize::MAX)) {
            for (words, expected) in [(99, 200), (101, 400)] {
                for (endpoint, request) in [
                    (
                        Endpoint::Chat,
                        json!({ "messages": talk(words), "stream": true }),
                    ),
                    (Endpoint::Messages, json!({ "messages": talk(words) })),
                    (Endpoint::Responses, json!({ "input": text(words) })),
                    (Endpoint::Completions, json!({ "prompt": text(words) })),
                ] {
                    assert_eq!(
                        status_of(&model, endpoint, &request),
                        expected,
                        "{endpoint:?}"
                    );
                }
            }
            assert!(!is_retryable(&model, &text(101)));
            assert_eq!(
                status_of(&model, Endpoint::Embeddings, &json!({ "input": "a" })),
                400
            );
        }

        let request = json!({ "messages": talk(99) });
        assert_eq!(status_of(&ollama(true, 1), Endpoint::Chat, &request), 200);
    }

    #[test]
    fn ollama_gets_every_token_limit_as_max_tokens() {
        let sent = |model: &Model, endpoint, request: &str| {
            let body = model.body(endpoint, request.as_bytes(), &[]).unwrap();
            parse_untrusted::<Value>(&body).unwrap()["max_tokens"].as_u64()
        };
        let model = Model {
            ollama: Some(OllamaPlace::Local),
            ..vanished()
        };
        let newer = r#"{"max_completion_tokens":20}"#;

        for (request, expected) in [
            (newer, Some(20)),
            (
                r#"{"max_completion_tokens":20,"max_tokens":null}"#,
                Some(20),
            ),
            (r#"{"max_completion_tokens":20,"max_tokens":99}"#, Some(20)),
            (r#"{"max_completion_tokens":null,"max_tokens":9}"#, Some(9)),
            ("{}", None),
        ] {
            assert_eq!(sent(&model, Endpoint::Chat, request), expected, "{request}");
        }
        let llama = r#"{"n_predict":7}"#;
        assert_eq!(sent(&model, Endpoint::Completions, llama), Some(7));
        // OpenAI's reasoning models refuse `max_tokens`.
        assert_eq!(sent(&vanished(), Endpoint::Chat, newer), None);
    }

    #[test]
    fn prompt_to_tokenise_reaches_only_a_server_that_reads_it() {
        let request = br#"{"prompt":"a"}"#;
        let vllm = Model {
            is_llama_cpp: false,
            ..vanished()
        };
        assert_eq!(
            vllm.body(Endpoint::Tokenize, request, &[]).unwrap(),
            br#"{"model":"own","prompt":"a"}"#
        );

        let refused = vanished().body(Endpoint::Tokenize, request, &[]);
        assert!(refused.unwrap_err().message.contains("as `content`"));
    }

    #[test]
    fn reranker_never_embeds_whatever_its_kind_was_before() {
        for kind in [None, Some(ModelKind::Embedding)] {
            for (rerank_status, expected) in [(400, Some(400)), (501, Some(200)), (503, None)] {
                let address = fake_server(move |path| {
                    (
                        if path == "/v1/rerank" {
                            rerank_status
                        } else {
                            200
                        },
                        json!({}),
                    )
                });
                let model = Model {
                    kind,
                    upstream: Upstream::new(address),
                    ..vanished()
                };
                let call = Patient::default();
                let outcome = model.proxy(Endpoint::Embeddings, br#"{"input":"a"}"#, &call);
                assert_eq!(
                    (outcome.is_ok(), call.0.into_inner()),
                    (expected.is_some(), expected),
                    "{rerank_status}"
                );
            }
        }
    }

    #[test]
    fn only_the_model_changes() {
        let request = r#"{"model":"a","mod\u0065l":"b","seed":123456789012345678901234567890,"tools":[{"z": 1.0,"a":"\u00e9"}]}"#;
        let body = vanished()
            .body(Endpoint::Chat, request.as_bytes(), &[])
            .map_err(|it| it.message)
            .unwrap();
        let expected = r#"{"model":"own","seed":123456789012345678901234567890,"tools":[{"z": 1.0,"a":"\u00e9"}]}"#;
        assert_eq!(String::from_utf8(body).unwrap(), expected);
    }

    #[test]
    fn remote_image_is_refused_and_a_dead_server_is_retryable() {
        let image = json!({ "type": "image_url", "image_url": { "url": "http://10.0.0.1" } });
        let chat = json!({ "messages": [{ "role": "user", "content": [image] }] });
        assert!(!is_retryable(&vanished(), &chat.to_string()));
        assert!(is_retryable(&vanished(), "hello"));
    }
}
