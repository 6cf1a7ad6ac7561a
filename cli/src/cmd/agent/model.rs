//! Language model backend, for any server that implements the OpenAI API.
//!
//! A call with an endpoint is proxied: the request reaches the server with only `model` changed, and the server's
//! status and bytes go to the node as they arrive. Any other call is text in, text out.

mod facts;
mod lookup;
mod stream_end;
mod text;
mod upstream;
mod watched;

use std::collections::BTreeMap;

use mesh30k_api::work::{DoneRequest, FailRequest};
use mesh30k_tasks_core::attached::{Offer, OfferKind};
use mesh30k_tasks_core::json::{error_text, parse_untrusted};
use mesh30k_tasks_core::models::{Endpoint, Format, Head, Refusal, check_request, write_form};
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

pub(in crate::cmd) use self::lookup::Found;
use self::text::Text;
pub(in crate::cmd) use self::upstream::API_KEY_VARIABLE;
use self::upstream::Upstream;
pub(super) use self::watched::Watched;
use super::attempt::{Answer, Attempt, Backend, permanent_failure, retryable_failure, text_of};

/// Maximum number of tokens in the answer to a trial, so that a slow or thinking model attaches quickly.
const TRIAL_TOKENS_MAX: u32 = 64;
const BAD_REQUEST: Head = Head { status: 400, format: Format::Json };

pub(super) struct Model {
    /// The server's name for the model.
    id: String,
    upstream: Upstream,
}

impl Model {
    pub(super) fn new(found: Found) -> Self {
        Self { id: found.id, upstream: Upstream::new(found.address) }
    }

    /// Returns the body for the server: `request` with the server's name for the model, and with `overrides`.
    ///
    /// The gateway has checked the request already, but a hostile requester does not use the gateway.
    fn body(&self, endpoint: Endpoint, request: &[u8], overrides: &[(&str, Value)]) -> Result<Vec<u8>, Refusal> {
        let invalid = |error: serde_json::Error| Refusal {
            message: format!("the request is not a JSON object: {}", error_text(&error)),
            param: None,
        };
        // Nested values keep their bytes, because the order of a schema's properties changes the answer.
        let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_slice(request).map_err(invalid)?;
        for (name, value) in overrides.iter().chain([&("model", json!(self.id))]) {
            fields.insert((*name).to_owned(), to_raw_value(value).map_err(invalid)?);
        }
        let body = serde_json::to_vec(&fields).map_err(invalid)?;
        check_request(endpoint, &body)?;
        if endpoint.info().is_form { write_form(&body) } else { Ok(body) }
    }

    fn proxy(&self, endpoint: Endpoint, request: &[u8], attempt: &Attempt) -> Answer {
        match self.body(endpoint, request, &[]) {
            Ok(body) => {
                let mut is_first = true;
                let mut sink = |head, bytes: &[u8]| attempt.send(std::mem::take(&mut is_first).then_some(head), bytes);
                self.upstream.post(endpoint, &body, attempt, &mut sink)?;
            }
            Err(Refusal { message, param }) => {
                let error =
                    json!({ "message": message, "type": "invalid_request_error", "param": param, "code": null });
                attempt.send(Some(BAD_REQUEST), json!({ "error": error }).to_string().as_bytes())?;
            }
        }
        Ok(DoneRequest::new(Vec::new()))
    }

    /// Answers a plain question, or a JSON object with `messages`.
    fn chat(&self, offer: &Offer, attempt: &Attempt) -> Result<Text, FailRequest> {
        let input = text_of(offer)?;
        let is_request = parse_untrusted::<Value>(input.as_bytes()).is_ok_and(|it| it["messages"].is_array());
        let question = || json!({ "messages": [{ "role": "user", "content": input }] }).to_string();
        let request = if is_request { input.to_owned() } else { question() };
        // A stream shows whether the server has stalled.
        let mut overrides = vec![("stream", json!(true)), ("stream_options", json!({ "include_usage": true }))];
        overrides.extend((offer.kind == OfferKind::Trial).then(|| ("max_tokens", json!(TRIAL_TOKENS_MAX))));
        let text = self.ask(Endpoint::Chat, &request, &overrides, attempt)?;
        let Some((status, message)) = &text.error else { return Ok(text) };
        // llama.cpp answers 500 to many requests that it cannot handle, such as an image for a text model.
        if matches!(status, 400 | 413 | 422) || (*status == 500 && is_request) {
            return Err(permanent_failure(format!("the model server refused the input (HTTP {status}): {message}")));
        }
        Err(retryable_failure(format!("the model server failed (HTTP {status}): {message}")))
    }

    fn ask(
        &self,
        endpoint: Endpoint,
        request: &str,
        overrides: &[(&str, Value)],
        attempt: &Attempt,
    ) -> Result<Text, FailRequest> {
        let body = self.body(endpoint, request.as_bytes(), overrides).map_err(|it| permanent_failure(it.message))?;
        let mut text = Text::default();
        self.upstream.post(endpoint, &body, attempt, &mut |head, bytes| text.feed(head, bytes))?;
        Ok(text.finish())
    }

    /// Shows that the server works. It may serve only embeddings, or think for longer than a trial lasts.
    fn trial(&self, offer: &Offer, attempt: &Attempt) -> Result<Text, FailRequest> {
        let mut text = self.chat(offer, attempt).or_else(|failure| {
            let request = json!({ "input": text_of(offer)? }).to_string();
            let embedded = self.ask(Endpoint::Embeddings, &request, &[], attempt).ok();
            embedded.filter(|text| text.dimensions.is_some()).ok_or(failure)
        })?;
        text.content = match text.dimensions {
            Some(dimensions) => format!("(an embedding with {dimensions} dimensions)"),
            None if text.content.is_empty() && text.has_reasoning => "(the model was still thinking)".to_owned(),
            None => return Ok(text),
        };
        Ok(text)
    }
}

impl Backend for Model {
    fn answer(&self, offer: &Offer, attempt: &Attempt) -> Answer {
        let text = match (offer.endpoint, offer.kind) {
            (Some(endpoint), _) => return self.proxy(endpoint, &offer.input, attempt),
            (None, OfferKind::Trial) => self.trial(offer, attempt)?,
            (None, OfferKind::Task | OfferKind::Question) => self.chat(offer, attempt)?,
        };
        if offer.kind == OfferKind::Question && text.content.is_empty() {
            return Err(permanent_failure("the model's answer has no text"));
        }
        Ok(DoneRequest { usage: text.usage, ..DoneRequest::new(text.content.into_bytes()) })
    }
}

#[cfg(test)]
mod tests {
    use super::super::attempt::ask;
    use super::upstream::Address;
    use super::*;

    fn vanished() -> Model {
        Model { id: "own".to_owned(), upstream: Upstream::new(Address::new("127.0.0.1:1", None)) }
    }

    #[test]
    fn only_the_model_changes() {
        let request =
            r#"{"model":"a","mod\u0065l":"b","seed":123456789012345678901234567890,"tools":[{"z": 1.0,"a":"\u00e9"}]}"#;
        let body = vanished().body(Endpoint::Chat, request.as_bytes(), &[]).map_err(|it| it.message).unwrap();
        let expected = r#"{"model":"own","seed":123456789012345678901234567890,"tools":[{"z": 1.0,"a":"\u00e9"}]}"#;
        assert_eq!(String::from_utf8(body).unwrap(), expected);
    }

    #[test]
    fn remote_image_is_refused_and_a_dead_server_is_retryable() {
        let image = json!({ "type": "image_url", "image_url": { "url": "http://10.0.0.1" } });
        let chat = json!({ "messages": [{ "role": "user", "content": [image] }] });
        assert!(matches!(ask(&vanished(), &chat.to_string(), 60_000), Err((_, false))));
        assert!(matches!(ask(&vanished(), "hello", 60_000), Err((_, true))));
    }
}
