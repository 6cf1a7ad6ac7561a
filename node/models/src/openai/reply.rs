//! A successful answer in the format of its endpoint.

use std::collections::VecDeque;

use axum::http::StatusCode;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _};
use mesh30k_agents_core::{Endpoint, Product, Usage};
use mesh30k_api::models::ModelBill;
use mesh30k_api::sources::Sources;
use mesh30k_models_core::calls::{
    ANSWER_BYTES_MAX, COUNCIL, Completion, Ending, Format, Head, Payload,
};
use mesh30k_models_core::checks::Output;
use mesh30k_models_core::sse::{Event, EventParser};
use mesh30k_tasks::call_log::CallEntry;
use mesh30k_types::json::{error_text, parse_untrusted};
use serde::{Deserialize as _, Serialize};
use serde_json::{Map, Value};

use super::body::RequestBody;
use super::checks::Tap;
use super::error::OpenAiError;
use super::plain::PlainText;
use super::request::{MESH_FIELD, Request};
use crate::calls::Answer;

/// What is known about an answer, apart from its bytes.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub completion: Completion,
    /// For a council, the sum of its calls. `None` for a turn of a conversation.
    pub bill: Option<ModelBill>,
    /// The fields that the reply's `mesh30k` object has in addition to the bill.
    pub notes: Map<String, Value>,
}

impl Summary {
    /// Sets the field `name` of the reply's `mesh30k` object.
    pub fn note(&mut self, name: &str, value: impl Serialize) {
        self.notes.insert(
            name.to_owned(),
            serde_json::to_value(value).unwrap_or_default(),
        );
    }

    /// Returns the sources of a council's reply.
    pub fn sources(&self) -> Option<Sources> {
        Sources::deserialize(self.notes.get(COUNCIL)?).ok()
    }

    /// Returns the reply's `mesh30k` object.
    pub fn to_json(&self) -> Value {
        let bill = serde_json::to_value(self.bill).unwrap_or_default();
        let fields = bill.as_object().into_iter().flatten().chain(&self.notes);
        fields
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }

    fn settle(&mut self, answer: &Answer) {
        self.bill = Some(answer.bill());
        if !answer.flags().is_empty() {
            self.note("flags", answer.flags());
        }
    }
}

type Hook = Box<dyn FnOnce(Summary) -> BoxFuture<'static, Result<Summary, OpenAiError>> + Send>;

/// A whole answer or a stream of events. Dropping a stream stops the generation.
///
/// A model server's error is an [`OpenAiError`], not a reply.
#[derive(Default)]
pub struct Reply {
    /// For a stream, this covers the events that have been read from the model.
    pub summary: Summary,
    /// `None` for a stream.
    whole: Option<Whole>,
    source: Option<(Answer, Decoder)>,
    /// The source of a stream that this node composes.
    composed: Option<BoxStream<'static, Result<Event, OpenAiError>>>,
    ready: VecDeque<Event>,
    /// The stream's terminator, such as `[DONE]`. It is held back until all hooks have passed.
    last: Option<Event>,
    failure: Option<OpenAiError>,
    hooks: VecDeque<Hook>,
    tap: Option<Tap>,
    /// The call in the history, which fails if the reply does. `None` if the reply did not come
    /// from a single call.
    entry: Option<CallEntry>,
}

enum Whole {
    Object(RequestBody),
    /// Audio, a transcript in plain text, or a JSON list. It has no place for the `mesh30k` field.
    Bytes(Format, Vec<u8>),
}

enum Decoder {
    Events(EventParser),
    Plain(PlainText),
}

impl Reply {
    /// Reads a whole answer, or the head of a stream.
    pub(super) async fn of_answer(request: &Request, answer: Answer) -> Result<Self, OpenAiError> {
        let entry = answer.entry();
        let reply = Self::decode(request, answer)
            .await
            .inspect_err(|error| entry.reject(&error.clone().into()))?;
        Ok(Self {
            entry: Some(entry),
            ..reply
        })
    }

    async fn decode(request: &Request, mut answer: Answer) -> Result<Self, OpenAiError> {
        let head = answer.head();
        let product = request.endpoint.info().product;
        let mut reply = Self::default();
        reply.summary.settle(&answer);

        match head.format {
            _ if !head.is_success() => {
                let mut error = OpenAiError::of_server(head.status, &read_all(&mut answer).await?);
                error.message = format!(
                    "{} on node {} answered with status {}: {}",
                    request.model().unwrap_or_else(|_| "the model".to_owned()),
                    answer.bill().host,
                    head.status,
                    error.message
                );
                return Err(error);
            }
            Format::Text if !matches!(product, Product::Answer | Product::Transcript) => {
                let message = format!(
                    "this agent answers in plain text; use a model that serves {}",
                    request.endpoint.path()
                );
                return Err(OpenAiError::new(
                    StatusCode::BAD_REQUEST,
                    "unsupported_endpoint",
                    message,
                ));
            }
            Format::Audio(_) if product != Product::Speech => {
                return Err(OpenAiError::failed(
                    "the model server answered with binary data instead of JSON",
                ));
            }
            Format::Events => {
                reply.source = Some((answer, Decoder::Events(EventParser::new(ANSWER_BYTES_MAX))))
            }
            Format::Text if product == Product::Answer && request.is_stream() => {
                let mut plain = PlainText::new(request);
                reply.accept(plain.start());
                reply.source = Some((answer, Decoder::Plain(plain)));
            }
            Format::Json | Format::Text | Format::Audio(_) => {
                let bytes = read_all(&mut answer).await?;
                reply.summary.settle(&answer);

                let is_list = bytes.trim_ascii_start().starts_with(b"[");
                match head.format {
                    Format::Text if product == Product::Answer => {
                        let wrapped = PlainText::new(request).whole(&bytes, answer.bill().usage);
                        reply.accept_whole(request.endpoint, wrapped.to_string().as_bytes())?;
                    }
                    Format::Json if product == Product::Answer || !is_list => {
                        reply.accept_whole(request.endpoint, &bytes)?
                    }
                    format => reply.whole = Some(Whole::Bytes(format, bytes)),
                }
            }
        }
        Ok(reply)
    }

    /// Returns a reply with this text, in the format that `request` asks for. It has no bill.
    pub fn of_text(request: &Request, text: &str, usage: Usage) -> Result<Self, OpenAiError> {
        let mut reply = Self::default();
        let mut plain = PlainText::new(request);
        if request.is_stream() {
            reply.accept(
                [
                    plain.start(),
                    Vec::from_iter(plain.feed(text.as_bytes())),
                    plain.end(usage),
                ]
                .concat(),
            );
        } else {
            reply.accept_whole(
                request.endpoint,
                plain.whole(text.as_bytes(), usage).to_string().as_bytes(),
            )?;
        }
        Ok(reply)
    }

    /// Returns a whole chat completion that this node has composed. It has no bill.
    pub(crate) fn of_json(json: &Value) -> Result<Self, OpenAiError> {
        let mut reply = Self::default();
        reply.accept_whole(Endpoint::Chat, json.to_string().as_bytes())?;
        Ok(reply)
    }

    /// Returns a stream that this node composes. It has no bill.
    pub(crate) fn of_events(events: BoxStream<'static, Result<Event, OpenAiError>>) -> Self {
        Self {
            composed: Some(events),
            ..Self::default()
        }
    }

    pub const fn is_stream(&self) -> bool {
        self.whole.is_none()
    }

    /// Sets the field `name` of the reply's `mesh30k` object.
    pub fn note(&mut self, name: &str, value: impl Serialize) {
        self.summary.note(name, value);
    }

    /// Runs `hook` once the answer is complete, before the client learns that it is. Hooks run in
    /// the order in which they were added. They do not run if the answer fails or the client
    /// disconnects. A hook's error fails the reply.
    pub fn on_end<F>(&mut self, hook: impl FnOnce(Summary) -> F + Send + 'static)
    where
        F: Future<Output = Result<Summary, OpenAiError>> + Send + 'static,
    {
        self.hooks
            .push_back(Box::new(|summary| hook(summary).boxed()));
    }

    /// Reads the answer to its end and runs the hooks. A stream keeps its events for
    /// [`Self::next_event`].
    ///
    /// # Errors
    /// Fails if the answer breaks off, or a hook fails.
    pub async fn finish(&mut self) -> Result<&Summary, OpenAiError> {
        while self.advance().await? {}
        Ok(&self.summary)
    }

    /// Reads a stream until the model has begun to answer or to think, and keeps the events.
    /// Returns `false` if the reply has ended before that, or is no stream.
    pub(crate) async fn wait_for_first_token(&mut self) -> Result<bool, OpenAiError> {
        while self.source.is_some() {
            let first = self.summary.completion.choices.first();
            if first.is_some_and(|it| !(it.text.is_empty() && it.reasoning.is_empty())) {
                return Ok(true);
            }
            self.advance().await?;
        }
        Ok(false)
    }

    /// Returns the next event, or `None` at the end. A whole reply has no events. This is not
    /// cancel safe.
    ///
    /// # Errors
    /// As for [`Self::finish`], after the events that came before the failure.
    pub async fn next_event(&mut self) -> Result<Option<Event>, OpenAiError> {
        while self.ready.is_empty() && self.advance().await? {}
        Ok(self.ready.pop_front().or_else(|| self.last.take()))
    }

    /// Returns whether [`Self::next_event`] has an event that it can return without waiting.
    pub(super) fn has_ready_event(&self) -> bool {
        let has_ended = self.source.is_none() && self.composed.is_none() && self.hooks.is_empty();
        !self.ready.is_empty() || (has_ended && self.failure.is_none() && self.last.is_some())
    }

    /// Returns the texts that the client will get, for its checks. Call this before the first
    /// [`Self::next_event`].
    pub(super) fn tap(&mut self) -> Tap {
        let tap = Tap::new(Output::new(Head {
            status: 200,
            format: self.format(),
        }));
        match &self.whole {
            Some(Whole::Object(object)) => tap.feed(&object.to_bytes()),
            Some(Whole::Bytes(_, bytes)) => tap.feed(bytes),
            None => {}
        }
        self.ready
            .iter()
            .chain(&self.last)
            .for_each(|event| tap.feed(event.to_string().as_bytes()));
        self.tap.insert(tap).clone()
    }

    /// Returns whether the stream has no event left, so the summary is final.
    pub(super) fn is_drained(&self) -> bool {
        let has_source = self.source.is_some() || self.composed.is_some();
        !has_source && self.ready.is_empty() && self.last.is_none() && self.failure.is_none()
    }

    /// Returns the format in which the client receives the reply.
    pub(super) const fn format(&self) -> Format {
        match &self.whole {
            Some(Whole::Object(_)) => Format::Json,
            Some(Whole::Bytes(format, _)) => *format,
            None => Format::Events,
        }
    }

    /// Returns the `mesh30k` object of a whole reply whose body has no place for it. Call
    /// [`Self::finish`] first.
    pub(super) fn separate_summary(&self) -> Option<Value> {
        matches!(self.whole, Some(Whole::Bytes(..))).then(|| self.summary.to_json())
    }

    /// Returns the body of a whole reply, or `None` for a stream. A JSON object gets its `mesh30k`
    /// field, so call [`Self::finish`] first.
    pub fn into_body(self) -> Option<Vec<u8>> {
        Some(match self.whole? {
            Whole::Object(object) => object.with(MESH_FIELD, &self.summary.to_json()).to_bytes(),
            Whole::Bytes(_, bytes) => bytes,
        })
    }

    /// Reads one chunk or runs one hook. Returns `false` if there is nothing left to do.
    async fn advance(&mut self) -> Result<bool, OpenAiError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }

        let step = if let Some((answer, decoder)) = self.source.take() {
            self.read_chunk(answer, decoder).await
        } else if let Some(mut events) = self.composed.take() {
            events.next().await.transpose().map(|event| {
                self.composed = event.is_some().then_some(events);
                self.accept(Vec::from_iter(event));
            })
        } else if let Some(hook) = self.hooks.pop_front() {
            hook(self.summary.clone())
                .await
                .map(|summary| self.summary = summary)
        } else {
            return Ok(false);
        };

        // Tokens have been paid for, so a retry would pay again.
        self.failure = self
            .failure
            .take()
            .or(step.err())
            .map(|failure| failure.retryable(false));
        if let (Some(entry), Some(failure)) = (&self.entry, &self.failure) {
            entry.reject(&failure.clone().into());
        }
        Ok(true)
    }

    async fn read_chunk(
        &mut self,
        mut answer: Answer,
        mut decoder: Decoder,
    ) -> Result<(), OpenAiError> {
        let chunk = answer.next().await;
        self.summary.settle(&answer);
        let chunk = chunk?;

        self.accept(match (&mut decoder, &chunk) {
            (Decoder::Events(parser), Some(bytes)) => {
                let events: Result<Vec<_>, _> = parser.feed(bytes).into_iter().collect();
                events.map_err(|error| OpenAiError::failed(error.to_string()))?
            }
            (Decoder::Events(_), None) => Vec::new(),
            (Decoder::Plain(plain), Some(bytes)) => Vec::from_iter(plain.feed(bytes)),
            (Decoder::Plain(plain), None) => plain.end(answer.bill().usage),
        });

        if chunk.is_some() {
            self.source = self.failure.is_none().then_some((answer, decoder));
        } else if self.last.is_none() && !self.summary.completion.is_finished() {
            return Err(OpenAiError::failed(
                "the model server ended its stream before the answer was complete",
            ));
        }
        Ok(())
    }

    fn accept(&mut self, events: Vec<Event>) {
        for event in events {
            if self.last.is_some() || self.failure.is_some() {
                return;
            }

            let payload = Payload::of_event(&event);
            self.summary.completion.read(&payload);
            if let Some(tap) = &self.tap {
                tap.feed(event.to_string().as_bytes());
            }

            match payload.ending() {
                Some(Ending::Failed) => {
                    let body = payload
                        .json()
                        .get("response")
                        .map_or(event.data, Value::to_string);
                    self.failure = Some(OpenAiError::of_server(
                        StatusCode::BAD_GATEWAY.as_u16(),
                        body.as_bytes(),
                    ));
                }
                Some(Ending::Done) => self.last = Some(event),
                None => self.ready.push_back(event),
            }
        }
    }

    fn accept_whole(&mut self, endpoint: Endpoint, bytes: &[u8]) -> Result<(), OpenAiError> {
        let malformed = |error: serde_json::Error| {
            OpenAiError::failed(format!(
                "the model server's answer is not a JSON object: {}",
                error_text(&error)
            ))
        };
        let mut whole: RequestBody = parse_untrusted(bytes).map_err(malformed)?;
        if endpoint.info().product.has_tokens() {
            let json: Value = serde_json::from_slice(bytes).map_err(malformed)?;
            self.summary.completion.read(&json.into());
        }

        // The model server must not be able to forge the bill.
        whole.remove(MESH_FIELD);
        self.whole = Some(Whole::Object(whole));
        Ok(())
    }
}

/// Reads an answer to its end. [`Answer`] limits the size.
async fn read_all(answer: &mut Answer) -> Result<Vec<u8>, OpenAiError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = answer.next().await.map_err(|error| {
        let error = OpenAiError::from(error);
        let is_retryable = error.is_retryable && answer.bill().usage == Usage::default();
        error.retryable(is_retryable)
    })? {
        bytes.extend(chunk);
    }
    Ok(bytes)
}
