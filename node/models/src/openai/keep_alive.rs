//! Keeps a client's timeouts from firing while the model is silent.
//!
//! A stream's status is held back until the first token, so that an error such as a context
//! overflow can still set it. Only when the client or a proxy would soon give up does the gateway
//! send status 200, followed by keep-alives. An answer that is not a stream, such as audio, gets
//! none.

use std::time::Duration;

use axum::http::HeaderMap;
use mesh30k_agents_core::Endpoint;

/// The longest silence in a stream whose status has been sent.
pub(super) const INTERVAL: Duration = Duration::from_secs(2);
/// The longest wait for a stream's status. By default, nginx and many load balancers give up after
/// 60 s.
const STATUS_WAIT_MAX: Duration = Duration::from_secs(50);
/// The headers in which the OpenAI and Anthropic SDKs state their timeout, in seconds.
const TIMEOUT_HEADERS: [&str; 2] = ["x-stainless-read-timeout", "x-stainless-timeout"];
const COMMENT: &str = ": keep-alive\n\n";
/// The idle timer of Codex ignores comments. Other clients may fail on an event that they do not
/// know.
const CODEX_EVENT: &str = "event: keepalive\ndata: {\"type\":\"keepalive\"}\n\n";
const ANTHROPIC_EVENT: &str = "event: ping\ndata: {\"type\":\"ping\"}\n\n";

/// How to keep one client waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct KeepAlive {
    /// How long the status may be held back.
    pub(super) status_wait: Duration,
    /// What to send in a silence.
    pub(super) text: &'static str,
}

impl KeepAlive {
    pub(super) fn of(endpoint: Endpoint, headers: &HeaderMap) -> Self {
        let header = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
        let timeout = |name: &str| Duration::try_from_secs_f64(header(name)?.parse().ok()?).ok();
        let waits = TIMEOUT_HEADERS
            .into_iter()
            .filter_map(timeout)
            .map(|timeout| timeout / 2);

        let is_codex =
            header("originator").is_some_and(|name| name.to_ascii_lowercase().starts_with("codex"));
        let text = match endpoint {
            Endpoint::Messages => ANTHROPIC_EVENT,
            Endpoint::Responses if is_codex => CODEX_EVENT,
            _ => COMMENT,
        };

        Self {
            status_wait: waits.fold(STATUS_WAIT_MAX, Duration::min),
            text,
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn with_header(endpoint: Endpoint, name: &'static str, value: &'static str) -> KeepAlive {
        let mut headers = HeaderMap::new();
        headers.insert(name, HeaderValue::from_static(value));
        KeepAlive::of(endpoint, &headers)
    }

    #[test]
    fn status_is_sent_before_a_stated_timeout() {
        for name in TIMEOUT_HEADERS {
            assert_eq!(
                with_header(Endpoint::Chat, name, "10.0").status_wait,
                Duration::from_secs(5)
            );
            for unusable in ["600", "None", "-1", "NaN", "1e99"] {
                assert_eq!(
                    with_header(Endpoint::Chat, name, unusable).status_wait,
                    STATUS_WAIT_MAX,
                    "{unusable}"
                );
            }
        }
    }

    #[test]
    fn keep_alive_suits_the_endpoint_and_the_client() {
        for (endpoint, client, text) in [
            (Endpoint::Responses, "codex_exec", CODEX_EVENT),
            (Endpoint::Responses, "opencode", COMMENT),
            (Endpoint::Chat, "codex_exec", COMMENT),
            (Endpoint::Messages, "opencode", ANTHROPIC_EVENT),
        ] {
            assert_eq!(
                with_header(endpoint, "originator", client).text,
                text,
                "{endpoint:?} {client}"
            );
        }
        assert_eq!(
            KeepAlive::of(Endpoint::Responses, &HeaderMap::new()).text,
            COMMENT
        );
    }
}
