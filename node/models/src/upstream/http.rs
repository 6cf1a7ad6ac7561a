//! HTTP requests to a model server, with cancellation and time limits.

use std::io::Read as _;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::thread;
use std::time::Duration;

use mesh30k_agents_core::{Endpoint, Product, Vendor};
use mesh30k_api::work::FailRequest;
use mesh30k_client::bypass_proxy_if_local;
use mesh30k_client::urls::with_scheme;
use mesh30k_ledger::types::{SpanMs, TimeMs};
use mesh30k_models_core::calls::{ANSWER_BYTES_MAX, AudioType, FORM_CONTENT_TYPE, Format, Head};
use mesh30k_runtime::clock::monotonic;
use mesh30k_types::json::parse_untrusted;
use parking_lot::Mutex;
use serde_json::Value;
use ureq::http::Response;
use ureq::{Agent, Body, RequestBuilder};

use super::Call;
use super::stream_end::StreamEnd;

/// The environment variable that holds the model server's API key.
pub const API_KEY_VARIABLE: &str = "MESH30K_MODEL_API_KEY";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum idle time of a connection that is reused. llama.cpp and vLLM close idle connections
/// after 5 s.
const REUSE_MAX: Duration = Duration::from_secs(4);
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
pub(super) const CHUNK_BYTES_MAX: usize = 64 << 10;
/// The version of Anthropic's API that its clients ask for. A client's own headers never reach the
/// server.
const ANTHROPIC_VERSION: &str = "2023-06-01";

/// Receives the parts of an answer, each with the answer's head.
pub(super) type Sink<'a> = &'a mut dyn FnMut(Head, &[u8]) -> Result<(), FailRequest>;

/// A model server's URL and API key. It does not implement `Debug`, so that the key cannot reach a
/// log.
#[derive(Clone)]
pub(crate) struct Address {
    /// The URL without `/v1`.
    pub(super) url: String,
    api_key: Option<String>,
}

/// A model server, and the kept-alive connections to it.
pub(super) struct Upstream {
    address: Address,
    /// At most one client per slot. Each request has its own, because ureq can interrupt only a
    /// whole client.
    idle: Mutex<Vec<Agent>>,
    /// The monotonic time at which the model last produced a part of an answer.
    last_output: Mutex<TimeMs>,
}

/// What a request waits for. Only the server's silence is limited, never the duration of an answer.
#[derive(Clone, Copy)]
enum Progress {
    /// The server has sent nothing since the request began.
    Asked(TimeMs),
    /// The sink is waiting for the requester to read. The node has its own limit for that.
    InSink,
    /// The server has sent nothing since the sink last returned.
    Resumed(TimeMs),
}

impl Address {
    pub(crate) fn new(url: &str, api_key: Option<&str>) -> Self {
        let url = url.trim_end_matches('/').trim_end_matches("/v1");
        Self {
            url: with_scheme(url),
            api_key: api_key.map(str::to_owned),
        }
    }

    pub(super) const fn has_key(&self) -> bool {
        self.api_key.is_some()
    }

    /// Returns a client that follows no redirect, so that requests and the key go only to this
    /// server.
    pub(crate) fn client(&self, timeout: Option<Duration>) -> Agent {
        let config =
            bypass_proxy_if_local(&self.url, Agent::config_builder()).http_status_as_error(false);
        let config = config
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_global(timeout);
        config
            .max_redirects(0)
            .max_idle_age(REUSE_MAX)
            .no_delay(true)
            .build()
            .into()
    }

    /// Posts a request that needs no work from the model. Returns `None` unless the answer is a
    /// success in JSON.
    pub(crate) fn query(&self, http: &Agent, path: &str, body: &[u8]) -> Option<Value> {
        let request = self
            .authorized(http.post(format!("{}{path}", self.url)))
            .content_type("application/json");
        let mut answer = request.send(body).ok()?;
        let bytes = answer
            .body_mut()
            .with_config()
            .limit(ANSWER_BYTES_MAX as u64)
            .read_to_vec()
            .ok()?;
        if !answer.status().is_success() {
            return None;
        }
        parse_untrusted(&bytes).ok()
    }

    /// Returns whether llama.cpp has loaded its model.
    pub(crate) fn is_healthy(&self, timeout: Duration) -> bool {
        self.client(Some(timeout))
            .get(format!("{}/health", self.url))
            .call()
            .is_ok_and(|it| it.status().is_success())
    }

    pub(super) fn authorized<B>(&self, request: RequestBuilder<B>) -> RequestBuilder<B> {
        match &self.api_key {
            Some(key) => request.header("authorization", format!("Bearer {key}")),
            None => request,
        }
    }
}

impl Upstream {
    pub(super) fn new(address: Address) -> Self {
        Self {
            address,
            idle: Mutex::default(),
            last_output: Mutex::new(TimeMs(0)),
        }
    }

    pub(super) const fn address(&self) -> &Address {
        &self.address
    }

    pub(super) fn last_output(&self) -> TimeMs {
        *self.last_output.lock()
    }

    /// Posts `body`, and passes the answer to `sink` as it arrives. An error status is an answer
    /// too.
    ///
    /// Closes the connection if the call is cancelled, or if the server is silent for the call's
    /// time limit. That stops the generation.
    pub(super) fn post(
        &self,
        endpoint: Endpoint,
        body: &[u8],
        call: &dyn Call,
        sink: Sink,
    ) -> Result<(), FailRequest> {
        self.post_at(&endpoint.server_path(), endpoint, body, call, sink)
    }

    /// Like [`Self::post`], for a server's own route that does the work of `endpoint`.
    pub(super) fn post_at(
        &self,
        path: &str,
        endpoint: Endpoint,
        body: &[u8],
        call: &dyn Call,
        sink: Sink,
    ) -> Result<(), FailRequest> {
        let idle = self.idle.lock().pop();
        let is_reused = idle.is_some();
        let http = idle.unwrap_or_else(|| self.address.client(None));

        let progress = Mutex::new(Progress::Asked(monotonic()));
        let mut timed_sink = |head: Head, bytes: &[u8]| {
            // A server can refuse a request or count its tokens although its model hangs.
            if head.is_success() && endpoint.info().bills_prompt {
                *self.last_output.lock() = monotonic();
            }
            *progress.lock() = Progress::InSink;
            let result = sink(head, bytes);
            *progress.lock() = Progress::Resumed(monotonic());
            result
        };

        // The request blocks this thread, so a watchdog thread closes its connection if necessary.
        let (result, verdict) = thread::scope(|scope| {
            let (running, ended) = sync_channel::<()>(0);
            let http = &http;
            let progress = &progress;
            let watchdog = scope.spawn(move || {
                while ended.recv_timeout(WATCH_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    let overdue = || progress.lock().overdue(monotonic(), call.limit());
                    if let Some(failure) =
                        call.is_over().then(FailRequest::cancelled).or_else(overdue)
                    {
                        http.clone().shutdown();
                        return Some(failure);
                    }
                }
                None
            });

            let answer = self.send(http, is_reused, path, endpoint, body);
            let result = answer.and_then(|answer| {
                check_format(endpoint, &answer)?;
                self.read(answer, &mut timed_sink)
            });
            drop(running);
            (result, watchdog.join().ok().flatten())
        });

        match verdict {
            Some(failure) => Err(failure),
            None => result.inspect(|()| self.idle.lock().push(http)),
        }
    }

    fn send(
        &self,
        http: &Agent,
        is_reused: bool,
        path: &str,
        endpoint: Endpoint,
        body: &[u8],
    ) -> Result<Response<Body>, FailRequest> {
        let url = format!("{}{path}", self.address.url);
        let content_type = if endpoint.info().is_form {
            FORM_CONTENT_TYPE
        } else {
            "application/json"
        };

        let send = || {
            let request = self
                .address
                .authorized(http.post(&url))
                .content_type(content_type);
            match endpoint.info().vendor {
                Vendor::Anthropic => request
                    .header("anthropic-version", ANTHROPIC_VERSION)
                    .send(body),
                Vendor::OpenAi => request.send(body),
            }
        };

        let answer = match send() {
            // The server may have closed the kept-alive connection just as the request went out.
            Err(ureq::Error::Io(_)) if is_reused => send(),
            answer => answer,
        };
        answer.map_err(|error| {
            FailRequest::retryable(format!("the model server did not answer: {error}"))
        })
    }

    fn read(&self, answer: Response<Body>, sink: Sink) -> Result<(), FailRequest> {
        let head = head_of(&answer);
        let mut body = answer.into_body();
        if matches!(head.status, 300..=399) {
            return Err(FailRequest::retryable(format!(
                "the model server answered with a redirect (HTTP {})",
                head.status
            )));
        }

        let broken = |error: &dyn std::fmt::Display| {
            FailRequest::retryable(format!(
                "the connection to the model server broke in mid-answer: {error}"
            ))
        };
        if let (401 | 403, Some(key)) = (head.status, &self.address.api_key) {
            // Some servers quote the key that they refuse.
            let text = body
                .with_config()
                .limit(CHUNK_BYTES_MAX as u64)
                .lossy_utf8(true)
                .read_to_string();
            return sink(
                head,
                text.map_err(|error| broken(&error))?
                    .replace(key, "***")
                    .as_bytes(),
            );
        }

        let mut reader = body.into_reader();
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        let mut stream_end = StreamEnd::new();
        let mut total = 0_usize;
        loop {
            let bytes = match reader.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => &buffer[..count],
                Err(_) if stream_end.is_terminated() => break,
                Err(error) => return Err(broken(&error)),
            };
            total += bytes.len();
            if total > ANSWER_BYTES_MAX {
                return Err(FailRequest::permanent(format!(
                    "the answer exceeds the limit of {ANSWER_BYTES_MAX} bytes"
                )));
            }

            sink(head, bytes)?;
            if head.format == Format::Events {
                stream_end.feed(bytes);
            }
        }

        match total {
            0 if !head.is_success() => sink(head, &[]),
            0 => Err(FailRequest::retryable(
                "the model server sent an empty response",
            )),
            _ if head.is_success()
                && head.format == Format::Events
                && !stream_end.is_complete() =>
            {
                Err(FailRequest::retryable(
                    "the model server's stream ended in mid-answer",
                ))
            }
            _ => Ok(()),
        }
    }
}

impl Progress {
    /// Returns the failure, if the server has been silent for `limit`.
    fn overdue(self, now: TimeMs, limit: SpanMs) -> Option<FailRequest> {
        let (since, problem) = match self {
            Self::Asked(since) => (since, "did not answer within"),
            Self::Resumed(since) => (since, "stalled: it sent nothing for"),
            Self::InSink => return None,
        };
        let failure = || {
            FailRequest::retryable(format!(
                "the model server {problem} {limit}; its owner can raise --timeout"
            ))
        };
        (now.since_ms(since) >= limit.0).then(failure)
    }
}

/// Returns the message in an error body of OpenAI, Ollama or vLLM, or else the whole body.
pub(super) fn error_message(body: &[u8]) -> String {
    let json: Value = parse_untrusted(body).unwrap_or_default();
    let message = ["/error/message", "/error", "/message"]
        .iter()
        .find_map(|path| json.pointer(path)?.as_str());
    message.map_or_else(|| String::from_utf8_lossy(body).into_owned(), str::to_owned)
}

/// Refuses a success that cannot be a model's answer, such as the login page of a proxy. The gateway
/// would take it for the plain text of a program.
fn check_format(endpoint: Endpoint, answer: &Response<Body>) -> Result<(), FailRequest> {
    let head = head_of(answer);
    let media_type = answer.body().mime_type().unwrap_or("missing").trim();
    let is_wrong = media_type.eq_ignore_ascii_case("text/html")
        || (endpoint.info().product == Product::Answer && head.format == Format::Text);
    if !head.is_success() || !is_wrong {
        return Ok(());
    }
    Err(FailRequest::retryable(format!(
        "the model server's answer is neither JSON nor an event stream (its content type is \
         {media_type:.64}); its owner should check the URL in --server"
    )))
}

fn head_of(answer: &Response<Body>) -> Head {
    let format = match answer
        .body()
        .mime_type()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase()
        .as_str()
    {
        "text/event-stream" => Format::Events,
        mime if mime.ends_with("json") => Format::Json,
        mime => AudioType::of_media_type(mime).map_or(Format::Text, Format::Audio),
    };
    Head {
        status: answer.status().as_u16(),
        format,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_silence_of_the_server_is_limited() {
        let limit = SpanMs(10_000);
        let overdue = |progress: Progress, now_ms: u64| progress.overdue(TimeMs(now_ms), limit);
        assert!(overdue(Progress::Asked(TimeMs(0)), 9_999).is_none());
        assert!(overdue(Progress::Asked(TimeMs(0)), 10_000).is_some_and(|it| it.retry));
        assert!(overdue(Progress::InSink, 60_000).is_none());
        let resumed = Progress::Resumed(TimeMs(60_000));
        assert!(overdue(resumed, 69_999).is_none());
        assert!(
            overdue(resumed, 70_000).is_some_and(|it| it.retry && it.reason.contains("stalled"))
        );
    }
}
